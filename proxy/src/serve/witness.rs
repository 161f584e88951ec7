//! Notes what registries give, and whether they give it without a login, for the day of an [outage](super::outage).
//!
//! A token does not show whether it is anonymous, so the node asks the registry itself. No client waits for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::notes::{Found, Note, Reach};
use dfnode_node::{OutagePulls, ambient};
use futures::{FutureExt as _, StreamExt as _, stream};
use hyper::header::USER_AGENT;
use hyper::{Request, StatusCode};
use tokio::time::sleep;

use crate::origin::Origin;
use crate::registry::credential::remove_login;
use crate::registry::images::{Content, Place, RECHECK_AGE, REGISTRY_NOTE, Record, Sighting};
use crate::registry::path::ContentPath;
use crate::serve::{anonymous, question, redirect};
use crate::shared::ProxyContext;
use crate::upstream::{copy, head, is_unavailable};

/// How many questions one registry gets at once.
const MAX_QUESTIONS: usize = 4;
/// In a large cluster a host waits at random, so that one asks the registry and the others find its notes.
const SPREAD_MS_PER_PEER: u64 = 10;
const MAX_SPREAD_MS: u64 = 3000;

/// Has it noted that the registry responded to `request` with `given`, or refused it.
pub(crate) fn saw(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    given: Option<Content>,
) {
    let mut request = head(request);
    let had_login = remove_login(request.headers_mut());
    request.headers_mut().remove(USER_AGENT);
    let sighting = Sighting {
        request,
        had_login,
        given,
    };
    if shared.images.add(origin, sighting) {
        shared.spawn(Box::pin(note_all(Arc::clone(shared), origin.clone())));
    }
}

/// The same request for the manifest with this digest.
pub(crate) fn by_digest(request: &Request<()>, digest: &str) -> Option<Request<()>> {
    let (folder, _) = request.uri().path().rsplit_once('/')?;
    let query = request.uri().query().map(|query| format!("?{query}"));
    let mut request = head(request);
    *request.uri_mut() = format!("{folder}/{digest}{}", query.unwrap_or_default())
        .parse()
        .ok()?;
    Some(request)
}

async fn note_all(shared: Arc<ProxyContext>, origin: Origin) {
    let peers = u64::from(shared.node.status().await.peers);
    let spread = (peers * SPREAD_MS_PER_PEER).min(MAX_SPREAD_MS);
    sleep(Duration::from_millis(ambient::seed() % (spread + 1))).await;
    while let Some(sightings) = shared.images.take(&origin) {
        note(&shared, &origin, sightings).await;
    }
}

async fn note(shared: &Arc<ProxyContext>, origin: &Origin, sightings: Vec<Sighting>) {
    let Some(topic) = origin.url("/") else { return };
    let mut latest = BTreeMap::new();
    for sighting in sightings {
        if let Some(path) = ContentPath::of(sighting.request.uri().path()) {
            let name = Place::of(&sighting.request, path).name;
            // A refusal of one client must not hide what another got.
            if sighting.given.is_some() || !latest.contains_key(&name) {
                latest.insert(name, sighting);
            }
        }
    }
    let names: Vec<_> = latest.keys().cloned().collect();
    let found = shared.node.find_notes(&topic, &names, Reach::Keepers).await;
    let mut judging = Vec::new();
    for (sighting, found) in latest.values().zip(found) {
        judging.push(judge(shared, origin, sighting, found).boxed());
    }
    let judged = stream::iter(judging)
        .buffered(MAX_QUESTIONS)
        .collect::<Vec<_>>()
        .boxed();
    let notes = names.into_iter().zip(judged.await);
    let mut notes: Vec<_> = notes
        .filter_map(|(name, note)| Some((name, note?)))
        .collect();
    if let Some(age) = notes
        .iter()
        .filter(|(_, note)| note.travels)
        .map(|(_, note)| note.age)
        .min()
    {
        let content = Some(Content::default());
        let public_in = Some(String::new());
        let mut note = Record { content, public_in }.to_note();
        (note.age, note.travels) = (age, true);
        notes.push((REGISTRY_NOTE.to_owned(), note));
    }
    shared.node.write_notes(&topic, notes).await;
}

/// Returns this host's new note.
async fn judge(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    sighting: &Sighting,
    found: Found,
) -> Option<Note> {
    let (request, mode) = (&sighting.request, shared.node.settings().outage_pulls());
    let path = ContentPath::of(request.uri().path())?;
    let repository = Place::of(request, path).repository;
    let known = found
        .youngest
        .as_ref()
        .and_then(Record::of)
        .unwrap_or_default();
    let was_public_here = known.public_in.as_ref() == Some(&repository);
    let refused = || known.content.clone().filter(|_| was_public_here);
    let content = sighting.given.clone().or_else(refused)?;
    let was_public = known.public_in.is_some() && known.content.as_ref() == Some(&content);
    let is_fresh = found
        .youngest
        .as_ref()
        .is_some_and(|note| note.age < RECHECK_AGE);
    let is_public = match &sighting.given {
        Some(_) if was_public && is_fresh => None,
        Some(_) if !sighting.had_login => Some(true),
        _ if mode == OutagePulls::Off => None,
        _ => is_given_to_all(shared, origin, request, path, &content).await,
    };
    if sighting.given.is_none() && is_public == Some(false) && path.is_tag() {
        saw(shared, origin, &by_digest(request, &content.digest)?, None);
    }
    let mut note = match is_public {
        // Another repository's refusal withdraws nothing.
        None | Some(false) if was_public && (is_public.is_none() || !was_public_here) => {
            found.youngest?
        }
        _ => {
            let is_public = is_public == Some(true);
            let is_told = is_public || mode == OutagePulls::All;
            let record = Record {
                content: Some(content).filter(|_| is_told || !was_public_here),
                public_in: is_public.then_some(repository),
            };
            let mut note = record.to_note();
            note.travels = mode != OutagePulls::Off && (is_told || was_public_here);
            note
        }
    };
    note.label = shared.images.name_of(origin, path);
    Some(note)
}

/// Whether the registry gives `content` without a login, if it answers.
async fn is_given_to_all(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
    content: &Content,
) -> Option<bool> {
    let repository = (origin.clone(), Place::of(request, path).repository);
    if shared.images.closed.has(&repository) {
        return Some(false);
    }
    let mut question = question::about(request, path);
    let agent = concat!("dfnode/", env!("CARGO_PKG_VERSION"))
        .try_into()
        .ok()?;
    question.headers_mut().insert(USER_AGENT, agent);
    let send = |question: Request<()>| async move {
        Ok(redirect::send(shared, origin, copy(&question))
            .await?
            .answer)
    };
    let answer = anonymous::send(shared, origin, &question, send)
        .await
        .ok()?;
    let (status, is_given) = (
        answer.status(),
        question::granted(&answer, path).as_ref() == Some(content),
    );
    if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        shared.images.closed.insert(repository, ());
    }
    (!is_unavailable(status)).then_some(is_given)
}
