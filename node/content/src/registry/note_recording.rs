//! Notes what registries give, and whether they give it without a login, for the day of an [outage](super::stale_if_error).
//!
//! A token does not show whether it is anonymous, so the node asks the registry itself. No client waits for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::Origin;
use dfnode_node::notes::{Found, Note, Reach};
use dfnode_node::{OutagePulls, ambient};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _, stream};
use hyper::Request;
use hyper::header::{ACCEPT, HeaderValue, USER_AGENT};
use tokio::select;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::image_notes::{
    ContentDescriptor, ImageNote, NoteKey, ObservedResponse, RECHECK_AGE, REGISTRY_NOTE,
    closed_note, for_all_note,
};
use super::public_check::{AnonymousAccess, ask};
use super::tag_history::Tag;
use super::{ContentPath, RegistrySession};
use crate::catalogue::Catalogue;
use crate::catalogue::notes::note_topic::{RefusalAge, answer_in};
use crate::catalogue::notes::version_claims::HAS_CLAIM;
use crate::image::ImageName;
use crate::upstream::credential::remove_login;
use crate::upstream::head;

/// How many questions one registry gets at once.
const MAX_QUESTIONS: usize = 4;
/// The pauses before an unanswered question is repeated. Otherwise an image would lack a layer in the next outage.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// How long a denial without a login waits for questions. Its content counts as public meanwhile.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How many responses are noted together. Each takes a few KiB meanwhile.
const MAX_BATCH: usize = 256;
/// A host waits at random before each batch, so that one asks the registry and the others find its notes. The wait grows
/// with the cluster, so a registry's keepers get about 200 batches a second from any number of hosts.
const SPREAD_MS_PER_PEER: u64 = 10;
const MAX_SPREAD_MS: u64 = 100_000;
/// A host that is behind collects responses this much longer for each step of its stretch, because every batch costs
/// handshakes with the same few keepers.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
/// For the same reason, a host with distant keepers collects this many times as long as they took to answer, up to a limit.
const PAUSE_PER_SEARCH: u32 = 8;
const MAX_DISTANCE_PAUSE: Duration = Duration::from_secs(2);

/// Ends the questions of a batch, once a denial has waited for [`DENIAL_TIMEOUT`].
type Deadline<'a> = Shared<BoxFuture<'a, ()>>;

/// Marks a request whose token the node itself has got without a login, so that it need not ask again.
#[derive(Clone, Copy)]
pub(crate) struct HasAnonymousToken;

/// Queues a note that the registry answered `request` with `given`, or refused it if that is `None`.
pub fn saw(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    given: Option<ContentDescriptor>,
) {
    queue(registries, origin, request, given, false);
}

/// Like [`saw`], for a refusal that no ingress would send for a registry that is down.
pub(super) fn saw_denial(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
) {
    queue(registries, origin, request, None, true);
}

fn queue(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    given: Option<ContentDescriptor>,
    is_denied: bool,
) {
    let path = ContentPath::of(request.uri().path());
    let Some(place) = path.and_then(|path| NoteKey::of(request, path)) else {
        return;
    };
    if path.is_some_and(|it| it.is_tag())
        && given
            .as_ref()
            .is_some_and(|it| may_be_narrowed(request, it))
    {
        return;
    }
    // A refusal may only mean that the token has expired.
    let is_anonymous = given.is_some() && request.extensions().get::<HasAnonymousToken>().is_some();
    let mut request = detached(request);
    let had_login = remove_login(request.headers_mut()) && !is_anonymous;
    let agent = concat!("dfnode/", env!("CARGO_PKG_VERSION"));
    let agent = HeaderValue::from_static(agent);
    request.headers_mut().insert(USER_AGENT, agent);
    let pending = &Catalogue::of(&registries.client.node).pending;
    let pending_note = given.as_ref().map(|_| pending.add(origin, &place.name));
    let sighting = ObservedResponse {
        pending_note: pending_note.map(Arc::new),
        place,
        request,
        had_login,
        is_for_all: registries.client.node.settings().outage_pulls() == OutagePulls::All,
        given,
        is_denied,
        at: Instant::now(),
        retries: 0,
    };
    add(registries, origin, sighting);
}

/// Queues a sighting again whose question has got no answer.
fn retry(registries: &Arc<RegistrySession>, origin: &Origin, mut sighting: ObservedResponse) {
    let Some(&pause) = RETRY_PAUSES.get(sighting.retries) else {
        info!(registry = %origin.authority, path = sighting.request.uri().path(), "the registry has not said whether this is public, which matters during an outage");
        return;
    };
    sighting.pending_note = None;
    let (own, origin) = (Arc::clone(registries), origin.clone());
    registries.client.spawn(Box::pin(async move {
        sleep(pause).await;
        (sighting.at, sighting.retries) = (Instant::now(), sighting.retries + 1);
        add(&own, &origin, sighting);
    }));
}

fn add(registries: &Arc<RegistrySession>, origin: &Origin, sighting: ObservedResponse) {
    if registries.images.add(origin, sighting) {
        registries
            .client
            .spawn(Box::pin(note_all(Arc::clone(registries), origin.clone())));
    }
}

/// Whether the registry may have picked one platform from docker's kind of list, because the client takes only OCI's. The
/// response would then pass for the whole image with clients that take both.
fn may_be_narrowed(request: &Request<()>, given: &ContentDescriptor) -> bool {
    let types = request
        .headers()
        .get_all(ACCEPT)
        .iter()
        .filter_map(|it| it.to_str().ok());
    let types = types.collect::<String>();
    types.contains("image.index")
        && !types.contains("manifest.list")
        && given.media_type.contains("distribution.manifest.v")
}

/// A copy that does not keep the read buffer of the client's connection alive while it waits.
fn detached(request: &Request<()>) -> Request<()> {
    let mut own = head(request);
    if let Ok(uri) = request.uri().to_string().parse() {
        *own.uri_mut() = uri;
    }
    for value in own.headers_mut().values_mut() {
        if let Ok(copied) = HeaderValue::from_bytes(value.as_bytes()) {
            *value = copied;
        }
    }
    own
}

/// The same request for the manifest with this digest.
pub(crate) fn by_digest(request: &Request<()>, digest: &str) -> Option<Request<()>> {
    let (folder, _) = request.uri().path().rsplit_once('/')?;
    let query = request.uri().query().map(|query| format!("?{query}"));
    let mut request = request.clone();
    *request.uri_mut() = format!("{folder}/{digest}{}", query.unwrap_or_default())
        .parse()
        .ok()?;
    Some(request)
}

async fn note_all(registries: Arc<RegistrySession>, origin: Origin) {
    let peers = u64::from(registries.client.node.status().await.peers);
    let (registries, origin) = (&registries, &origin);
    let pending = &Catalogue::of(&registries.client.node).pending;
    let next_batch = |searched: Duration| async move {
        let for_distance = (searched * PAUSE_PER_SEARCH).min(MAX_DISTANCE_PAUSE);
        // A refusal ends the pause, because the content counts as public until it is noted.
        select! {
            biased;
            () = registries.images.wait_for_refusal(origin, |_| true) => {}
            () = pending.wanted(origin) => {}
            () = sleep(pause(peers, ambient::seed()).max(for_distance)) => {}
        }
        registries.images.take(origin)
    };
    let mut searched = Duration::ZERO;
    while let Some(sightings) = next_batch(searched).await {
        let has_denial = sightings.iter().any(ObservedResponse::is_anonymous_denial);
        let deadline = async {
            if !has_denial {
                let images = &registries.images;
                images
                    .wait_for_refusal(origin, ObservedResponse::is_anonymous_denial)
                    .await;
            }
            sleep(DENIAL_TIMEOUT).await;
        };
        let deadline = deadline.boxed().shared();
        let mut rest = sightings.into_iter();
        while !rest.as_slice().is_empty() {
            let batch = rest.by_ref().take(MAX_BATCH).collect();
            searched = note(registries, origin, batch, &deadline).await;
        }
        let multiplier = registries.client.node.hooks().multiplier();
        if multiplier > 1 {
            let _ = timeout(BATCH_PAUSE * (multiplier - 1), pending.wanted(origin)).await;
        }
    }
}

fn pause(peers: u64, random: u64) -> Duration {
    let spread = (peers * SPREAD_MS_PER_PEER).min(MAX_SPREAD_MS);
    Duration::from_millis(random % (spread + 1))
}

/// Returns how long the search at the keepers took.
async fn note(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    sightings: Vec<ObservedResponse>,
    deadline: &Deadline<'_>,
) -> Duration {
    // A refusal of one client must not hide what another got, so it is judged after that.
    let (mut given, mut refused) = (BTreeMap::new(), BTreeMap::new());
    for sighting in sightings {
        let name = sighting.place.name.clone();
        if sighting.given.is_none() {
            if !refused
                .get(&name)
                .is_some_and(ObservedResponse::is_anonymous_denial)
            {
                refused.insert(name, sighting);
            }
            continue;
        }
        if !sighting.had_login {
            refused.remove(&name);
        }
        if sighting.retries == 0 || !given.contains_key(&name) {
            given.insert(name, sighting);
        }
    }
    let mut searched = Duration::ZERO;
    for latest in [given, refused] {
        if !latest.is_empty() {
            searched = note_each(registries, origin, latest, deadline).await;
        }
    }
    searched
}

async fn note_each(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    latest: BTreeMap<String, ObservedResponse>,
    deadline: &Deadline<'_>,
) -> Duration {
    let Some(topic) = origin.url("/") else {
        return Duration::ZERO;
    };
    // Tags and manifests come first, because their denial spares the questions for the blobs.
    let latest: Vec<_> = latest.into_values().rev().collect();
    let closed = |it: &ObservedResponse| closed_note(&it.place.repository);
    let repositories: BTreeSet<_> = latest.iter().map(closed).collect();
    let mut names: Vec<_> = latest.iter().map(|it| it.place.name.clone()).collect();
    names.extend(repositories.iter().cloned());
    let (node, began) = (&registries.client.node, Instant::now());
    let mut found = node.find_notes(&topic, &names, Reach::Keepers).await;
    let closures: BTreeMap<_, _> = repositories
        .into_iter()
        .zip(found.split_off(latest.len()))
        .collect();
    let (found_at, mut judging) = (Instant::now(), Vec::new());
    for (sighting, found) in latest.iter().zip(found) {
        let closure = closures
            .get(&closed(sighting))
            .and_then(|it| it.youngest.as_ref());
        let closure = closure.map_or_default(RefusalAge::of);
        judging.push(judge(registries, origin, sighting, found, closure, deadline).boxed());
    }
    let judged = stream::iter(judging).buffered(MAX_QUESTIONS);
    let judged: Vec<_> = judged.collect().boxed().await;
    // A public note dates from its response, so that a refusal that has come since still wins. Notes with an age are
    // not sent by themselves.
    let (mut notes, mut unsent) = (Vec::new(), Vec::new());
    for (sighting, judged) in latest.iter().zip(judged) {
        for (name, mut note) in judged {
            if !note.age.is_zero() {
                note.age = note.age.saturating_add(found_at.elapsed());
            } else if ImageNote::of(&note).is_some_and(|it| it.public_in.is_some()) {
                note.age = sighting.at.elapsed();
                unsent.push(name.clone());
            }
            notes.push((name, note));
        }
    }
    let offers = notes.iter().map(|(_, note)| note).filter(|note| {
        note.travels && ImageNote::of(note).is_some_and(|record| record.content.is_some())
    });
    if let Some(age) = offers.map(|note| note.age).min() {
        let content = Some(ContentDescriptor::default());
        let public_in = Some(String::new());
        let mut marker = ImageNote {
            content,
            public_in,
            is_checked: false,
        }
        .to_note();
        (marker.age, marker.travels) = (age, true);
        notes.push((REGISTRY_NOTE.to_owned(), marker));
    }
    node.write_notes(&topic, notes).await;
    if !unsent.is_empty() {
        unsent.push(REGISTRY_NOTE.to_owned());
        node.hooks().send_notes(&topic, &unsent).await;
    }
    found_at - began
}

/// Returns this host's new notes, with their names.
async fn judge(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    sighting: &ObservedResponse,
    found: Found,
    closure: RefusalAge,
    deadline: &Deadline<'_>,
) -> Vec<(String, Note)> {
    let (request, place) = (&sighting.request, &sighting.place);
    let (mode, is_given) = (
        registries.client.node.settings().outage_pulls(),
        sighting.given.is_some(),
    );
    let known = found.youngest.as_ref().and_then(ImageNote::of);
    let known = known.unwrap_or_default();
    let was_public_here = known.public_in.as_ref() == Some(&place.repository);
    let refused = || known.content.clone().filter(|_| was_public_here);
    let content = sighting.given.clone().or_else(refused);
    let Some((content, path)) = content.zip(ContentPath::of(request.uri().path())) else {
        return Vec::new();
    };
    let was_public = known.public_in.is_some() && known.content.as_ref() == Some(&content);
    let is_recent = answer_in(&found).is_some_and(|it| it.age < RECHECK_AGE && closure.spares(&it));
    let is_fresh = was_public && was_public_here && known.is_checked && is_recent;
    let old = found.youngest.filter(|_| was_public);
    let repository = (origin.clone(), place.repository.clone());
    // A repository that serves a client after it has refused all may be public again.
    let closed = &registries.images.closed;
    let was_closed = closed
        .get(&repository)
        .is_some_and(|served| served || !is_given);
    let access = if is_given && is_fresh {
        AnonymousAccess::Unknown
    } else if is_given && !sighting.had_login {
        AnonymousAccess::Given
    } else if mode == OutagePulls::Off {
        AnonymousAccess::Unknown
    } else if was_closed {
        AnonymousAccess::WantsLogin
    } else {
        match settle(registries, origin, sighting, &content, deadline).await {
            // A blob that never was public does not show that its repository has changed.
            AnonymousAccess::WantsLogin if !path.is_manifest && !was_public_here => {
                AnonymousAccess::Missing
            }
            access @ (AnonymousAccess::Given
            | AnonymousAccess::WantsLogin
            | AnonymousAccess::Missing
            | AnonymousAccess::Unknown) => access,
        }
    };
    let is_confirmed = is_given && is_fresh;
    if path.is_manifest && (access == AnonymousAccess::Given || is_confirmed) {
        Catalogue::of(&registries.client.node)
            .saw_public(origin, request)
            .await;
    }
    let mut notes = Vec::new();
    if access == AnonymousAccess::Given {
        closed.remove(&repository);
    } else if access == AnonymousAccess::WantsLogin && !was_closed {
        closed.insert(repository, is_given);
        let catalogue = Catalogue::of(&registries.client.node);
        catalogue.saw_closed(origin, request).await;
        let mut note = ImageNote::default().to_note();
        note.travels = true;
        notes.push((closed_note(&place.repository), note));
    }
    // Another repository's refusal withdraws nothing.
    let withdraws = was_public_here
        && matches!(
            access,
            AnonymousAccess::WantsLogin | AnonymousAccess::Missing
        );
    if withdraws && !is_given && path.is_tag() {
        by_digest(request, &content.digest)
            .inspect(|request| saw(registries, origin, request, None));
    }
    let is_for_all = is_given && sighting.is_for_all && mode == OutagePulls::All;
    let old = old.filter(|_| access != AnonymousAccess::Given && !withdraws);
    if is_for_all && sighting.had_login && old.is_some() {
        let (content, public_in) = (Some(content.clone()), None);
        let mut note = ImageNote {
            content,
            public_in,
            is_checked: false,
        }
        .to_note();
        note.travels = true;
        notes.push((for_all_note(&place.name), note));
    }
    let mut note = old.unwrap_or_else(|| {
        let is_public = access == AnonymousAccess::Given;
        let is_told = is_public || is_for_all;
        let record = ImageNote {
            content: (is_told || !withdraws).then_some(content),
            public_in: is_public.then(|| place.repository.clone()),
            is_checked: access != AnonymousAccess::Unknown,
        };
        let mut note = record.to_note();
        note.travels = mode != OutagePulls::Off && (is_told || withdraws);
        note
    });
    // A later pull may have moved the tag of a repeated question.
    if is_given && (sighting.retries == 0 || access == AnonymousAccess::Given) || withdraws {
        note.label = registries.images.name_of(origin, path);
        notes.extend(Box::pin(claim(registries, origin, sighting, &mut note)).await);
        notes.push((place.name.clone(), note));
    }
    notes
}

/// Asks for `content` without a login, and decides what counts if no answer comes before the `deadline`.
async fn settle(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    sighting: &ObservedResponse,
    content: &ContentDescriptor,
    deadline: &Deadline<'_>,
) -> AnonymousAccess {
    let access = select! {
        biased;
        () = deadline.clone() => AnonymousAccess::Unknown,
        access = ask(&registries.client, origin, &sighting.request, content) => access,
    };
    if access == AnonymousAccess::Unknown {
        // The client's answer stays the latest.
        if sighting.is_anonymous_denial() {
            return AnonymousAccess::WantsLogin;
        }
        retry(registries, origin, sighting.clone());
    }
    access
}

/// Numbers the digest in the `plain` note of a tag, if members may read that note.
async fn claim(
    registries: &RegistrySession,
    origin: &Origin,
    sighting: &ObservedResponse,
    plain: &mut Note,
) -> Option<(String, Note)> {
    if !plain.travels {
        return None;
    }
    let content = ImageNote::of(plain)?.content?;
    let image = ImageName::of_url(&origin.url(sighting.request.uri().path())?)?;
    let tag = Tag::of(&registries.client.node, image, sighting.place.name.clone())?;
    plain.text = format!("{}{HAS_CLAIM}", plain.text.trim_end());
    tag.saw(&content.digest, sighting.at).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepers_load_does_not_grow_with_the_cluster() {
        let mut rng = dfnode_tracker::Rng::new(1);
        for hosts in [300, 1000, 10_000] {
            let mut batches = BTreeMap::<u64, u32>::new();
            for _ in 0..hosts {
                let mut at = pause(hosts, rng.draw());
                while at < Duration::from_mins(2) {
                    *batches.entry(at.as_secs()).or_default() += 1;
                    at += pause(hosts, rng.draw());
                }
            }
            let most = batches.into_values().max().unwrap();
            assert!(most <= 350, "{most} batches a second from {hosts} hosts");
        }
    }

    #[test]
    fn a_sighting_frees_the_clients_buffer() {
        let buffer = bytes::Bytes::from(b"/v2/a/manifests/1".to_vec());
        let uri = hyper::Uri::from_maybe_shared(buffer.clone()).unwrap();
        let value = HeaderValue::from_maybe_shared(buffer.clone()).unwrap();
        let own = detached(&Request::get(uri).header(ACCEPT, value).body(()).unwrap());
        assert!(buffer.is_unique());
        assert_eq!(own.headers()[ACCEPT], own.uri().path());
    }

    #[test]
    fn only_a_client_without_dockers_list_may_get_one_platform() {
        let given = ContentDescriptor {
            media_type: "application/vnd.docker.distribution.manifest.v2+json".to_owned(),
            ..ContentDescriptor::default()
        };
        for (accept, expected) in [
            ("image.index", true),
            ("image.index, manifest.list", false),
            ("*/*", false),
        ] {
            let request = Request::builder().header(ACCEPT, accept).body(()).unwrap();
            assert_eq!(may_be_narrowed(&request, &given), expected, "{accept}");
        }
    }
}
