//! Stands in for a registry that is down, with the [notes](super::note_recording) of what it gave.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::Origin;
use dfnode_http::{Body, FallbackTimeout, ResponseClass, StopWaitingReason, classify};
use dfnode_node::OutagePulls;
use dfnode_node::internal_api::Incident;
use dfnode_node::notes::{Found, Reach};
use dfnode_source::hubs::is_plain_404;
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue, WARNING,
};
use hyper::{Method, Request, Response, StatusCode};
use tokio::select;
use tokio::time::{Instant, timeout};
use tracing::warn;
use url::Url;

use super::content_probe::{DIGEST, ProbeResponse, is_replaced};
use super::image_notes::{
    ContentDescriptor, ImageNote, NoteKey, REGISTRY_NOTE, closed_note, for_all_note,
};
use super::public_check::is_checkable;
use super::tag_history::Tag;
pub use super::timeouts::HasAlternative;
use super::timeouts::wait_for;
use super::{ContentPath, RegistrySession, anonymous, note_recording, tasks_at};
use crate::catalogue::Catalogue;
use crate::catalogue::notes::note_topic::{RefusalAge, Topic, answer_in};
use crate::image::ImageName;
use crate::upstream::{Event, UpstreamError, body, is_unavailable, set};

/// How long members may delay the challenge of a registry that is up.
const CHALLENGE_DELAY: Duration = Duration::from_secs(1);

const DOWN: &str = "the registry is down or busy";
const NOT_NOTED: &str = "the cluster cannot serve the image: it is not known to be public, or neither this \
    host nor a job has resolved its tag; see --outage-pulls";

/// Marks a request to the mirror, where no client pushes.
#[derive(Clone, Copy)]
pub struct IsPull;

/// Marks a request whose client the registry has lately authorized, which is enough while the registry is down.
#[derive(Clone, Copy)]
pub(super) struct WasAuthorized;

/// Marks a response that comes from the notes.
#[derive(Clone, Copy)]
pub(crate) struct StaleMarker;

/// Who responds to a request.
pub enum AnsweredBy {
    /// The registry, or its failure.
    Registry(Box<ProbeResponse>),
    /// The notes, with this content.
    Notes(ContentDescriptor),
}

/// What a response says about its registry.
enum HealthVerdict {
    Up,
    Down,
    /// The response is a plain 404. The registry is down if that came from an ingress in front of it.
    Unmarked,
    /// The registry asks for a token from this server, and counts as down if the server is down.
    AsksForToken(Url),
}

/// Waits for the registry's response to a `request` for `/v2/`, a manifest or a blob. If it is down, looks for a note.
pub async fn ask(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    asking: impl Future<Output = ProbeResponse>,
) -> AnsweredBy {
    let (mut asking, host) = (pin!(asking), &origin.authority);
    let has_alternative = request.extensions().get::<HasAlternative>().is_some();
    let (client, came) = (&registries.client, Instant::now());
    let wait = wait_for(request);
    let answered = select! {
        biased;
        answered = &mut asking => Ok(answered),
        outage_reason = client.connections.outage_reason(origin, request.uri().path(), wait) => Err(outage_reason),
    };
    let health = match &answered {
        Ok(answered) => observe(registries, origin, request, answered),
        Err(_) => HealthVerdict::Down,
    };
    let is_down =
        matches!(health, HealthVerdict::Down) && !matches!(answered, Err(StopWaitingReason::Late));
    let noted = match health {
        HealthVerdict::Up => None,
        HealthVerdict::Down if has_alternative => {
            return AnsweredBy::Registry(Box::new(Err(UpstreamError::Down(host.to_string()))));
        }
        // A registry that is merely late may still give what the cluster cannot.
        HealthVerdict::Down if !is_down => match recall(registries, origin, request, Reach::Wide)
            .await
        {
            Some(content)
                if is_in_cluster(registries, origin, request, &content).await != Some(false) =>
            {
                Some(content)
            }
            Some(_) | None => None,
        },
        HealthVerdict::Down => recall(registries, origin, request, Reach::Wide).await,
        HealthVerdict::Unmarked => {
            match recall(registries, origin, request, Reach::Keepers).await {
                Some(content) if is_replaced(&registries.client, origin, request).await => {
                    Some(content)
                }
                Some(_) | None => None,
            }
        }
        HealthVerdict::AsksForToken(url) => {
            let recalling = recall(registries, origin, request, Reach::Keepers);
            let wait = wait.after(came.elapsed());
            match timeout(CHALLENGE_DELAY, recalling).await {
                Ok(Some(content))
                    if has_no_tokens(registries, origin, request, &url, wait).await =>
                {
                    Some(content)
                }
                _ => None,
            }
        }
    };
    if is_down || noted.is_some() {
        let cause = answered
            .as_ref()
            .err()
            .map_or("", |outage_reason| outage_reason.cause());
        client.node.hooks().incidents().add(
            Incident::Down,
            &client.hosts.public_name(host).to_string(),
            cause,
        );
    }
    if let Some(path) = ContentPath::of(request.uri().path()).filter(|path| path.is_manifest) {
        let image = registries.images.name_of(origin, path);
        match noted.as_ref().map(|content| &content.digest) {
            Some(digest) => warn!(
                image,
                digest, "{DOWN}: looking for the image in the cluster, unconfirmed"
            ),
            None if is_down => warn!(image, "{DOWN}, and {NOT_NOTED}"),
            None => {}
        }
    }
    match (noted, answered) {
        (Some(content), _) => {
            registries.client.report(Event::OutageResponse);
            AnsweredBy::Notes(content)
        }
        (None, Ok(answered)) => AnsweredBy::Registry(Box::new(answered)),
        (None, Err(_)) if request.extensions().get::<WasAuthorized>().is_some() => {
            AnsweredBy::Registry(Box::new(Err(UpstreamError::Silent(host.to_string()))))
        }
        (None, Err(_)) => AnsweredBy::Registry(Box::new(asking.await)),
    }
}

/// Whether the token server at `url` is down. If it refuses anonymous clients, that is noted as the `registry`'s refusal.
#[dfnode_base::compiled_once]
async fn has_no_tokens(
    registries: &Arc<RegistrySession>,
    registry: &Origin,
    request: &Request<()>,
    url: &Url,
    wait: FallbackTimeout,
) -> bool {
    let client = &registries.client;
    let Some(origin) = Origin::of_url(url) else {
        return false;
    };
    select! {
        biased;
        fetched = anonymous::fetch_token(client, url) => match fetched {
            // A token server that is too busy for anonymous clients may still serve those with a login.
            Err(UpstreamError::Busy(_)) => ContentPath::of(request.uri().path()).is_some(),
            Ok(None) => {
                note_recording::saw(registries, registry, request, None);
                false
            }
            fetched => fetched.is_err_and(|error| error.is_outage()),
        },
        outage_reason = client.connections.outage_reason(&origin, url.path(), wait) => outage_reason == StopWaitingReason::Down,
    }
}

/// Judges a response, and has a refusal noted.
fn observe(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    answered: &ProbeResponse,
) -> HealthVerdict {
    let answer = match answered {
        Ok(last) if last.leads_to_outage || is_unavailable(last.answer.status()) => {
            return HealthVerdict::Down;
        }
        Ok(last) => &last.answer,
        Err(error) if error.is_outage() => return HealthVerdict::Down,
        Err(_) => return HealthVerdict::Up,
    };
    let challenging = &registries.images.challenging;
    if request.headers().contains_key(AUTHORIZATION) {
        challenging.remove(origin);
    } else if let Some(url) =
        anonymous::token_url(&registries.client, answer.status(), answer.headers())
    {
        // The token server is tried only after a client has failed to come back, which spares all other pulls.
        if challenging.has(origin) {
            return HealthVerdict::AsksForToken(url);
        }
        challenging.insert(origin.clone(), ());
        return HealthVerdict::Up;
    }
    let is_content = ContentPath::of(request.uri().path()).is_some();
    let class = classify(answer.status(), answer.headers());
    if is_content && class == ResponseClass::Denied {
        note_recording::saw_denial(registries, origin, request);
    } else if is_content && class.is_refusal() {
        note_recording::saw(registries, origin, request, None);
    }
    let is_last = request.extensions().get::<HasAlternative>().is_none();
    if is_last && is_plain_404(answer.status(), answer.headers()) {
        return HealthVerdict::Unmarked;
    }
    HealthVerdict::Up
}

/// Whether the proxy can stand in for some of the images of `origin`.
#[dfnode_base::compiled_once]
pub async fn has_notes(registries: &RegistrySession, origin: &Origin) -> bool {
    if registries.images.unnoted.has(origin) {
        return false;
    }
    let noted = recall(registries, origin, &Request::new(()), Reach::Wide).await;
    if noted.is_none() {
        registries.images.unnoted.insert(origin.clone(), ());
    }
    noted.is_some()
}

/// The content that answers `request`. The notes of a tag say whether it may be served, and the rule says with which image.
#[dfnode_base::compiled_once]
async fn recall(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    reach: Reach,
) -> Option<ContentDescriptor> {
    let last = noted(registries, origin, request, reach).await?;
    let meant = Box::pin(meant_instead(registries, origin, request, &last, reach)).await;
    if meant.is_some() {
        return meant;
    }
    let is_withdrawn = is_withdrawn(registries, origin, request, &last.digest).await;
    (is_withdrawn != Some(true)).then_some(last)
}

/// Whether the registry has refused a tag's manifest by its `digest`, since it last gave it by that tag.
#[dfnode_base::compiled_once]
async fn is_withdrawn(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    digest: &str,
) -> Option<bool> {
    let node = &registries.client.node;
    let path = ContentPath::of(request.uri().path())?;
    if !path.is_tag() || node.settings().outage_pulls() == OutagePulls::All {
        return None;
    }
    let exact = note_recording::by_digest(request, digest)?;
    let names = [
        NoteKey::of(request, path)?.name,
        NoteKey::of(&exact, ContentPath::of(exact.uri().path())?)?.name,
    ];
    let topic = origin.url("/")?;
    let mut found = node.find_notes(&topic, &names, Reach::Keepers).await;
    let (manifest, tag) = (found.pop()?.youngest?, answer_in(&found.pop()?)?);
    Some(ImageNote::of(&manifest)?.content.is_none() && !RefusalAge::of(&manifest).spares(&tag))
}

/// The image that a tag means, if that is not the one that was noted `last`.
#[dfnode_base::compiled_once]
async fn meant_instead(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    last: &ContentDescriptor,
    reach: Reach,
) -> Option<ContentDescriptor> {
    let path = request.uri().path();
    let place = NoteKey::of(request, ContentPath::of(path)?)?;
    let tag = Tag::of(
        &registries.client.node,
        ImageName::of_url(&origin.url(path)?)?,
        place.name,
    )?;
    let meaning = tag.meaning(reach).await?;
    // With a narrower search, the registry may yet turn out to be up.
    if reach == Reach::Wide {
        warn!("{meaning}");
    }
    if meaning.version == last.digest {
        return None;
    }
    let mut exact = note_recording::by_digest(request, &meaning.version)?;
    // A member may have written the version.
    ContentPath::of(exact.uri().path())?.digest()?;
    exact.extensions_mut().insert(IsPull);
    let content = noted(registries, origin, &exact, reach).await?;
    accepts(request.headers(), &content.media_type).then_some(content)
}

#[dfnode_base::compiled_once]
async fn noted(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    reach: Reach,
) -> Option<ContentDescriptor> {
    let node = &registries.client.node;
    let (mode, topic) = (
        node.settings().outage_pulls(),
        Topic::of(node, origin.url("/")?)?,
    );
    let pending = &Catalogue::of(node).pending;
    let Some(path) = ContentPath::of(request.uri().path()) else {
        // A pull asks for `/v2/` without a login. With one, the client tests that login, which only the registry can do.
        if request.headers().contains_key(AUTHORIZATION) {
            return None;
        }
        pending.flush(origin, REGISTRY_NOTE).await;
        return allowed(&topic.find(REGISTRY_NOTE, reach).await, mode, false);
    };
    let place = NoteKey::of(request, path)?;
    pending.flush(origin, &place.name).await;
    let found = topic.find(&place.name, reach).await;
    let content = allowed(&found, mode, path.is_tag())?;
    let youngest = answer_in(&found)?;
    let ImageNote {
        public_in,
        is_checked,
        ..
    } = ImageNote::of(&youngest)?;
    // An older release's guess counts only if the host that made it can check it once it is upgraded.
    let is_guess = public_in.is_some() && !is_checked && !path.is_tag();
    let gets_checked = || !found.of_pins.is_empty() || is_checkable(origin, request, path);
    if is_guess && mode != OutagePulls::All && !gets_checked() {
        return None;
    }
    // A member wrote these.
    let is_sound = if path.is_tag() {
        accepts(request.headers(), &content.media_type)
    } else {
        content.digest == path.reference
    };
    // A client that pushes skips whatever a HEAD finds, although its own repository may lack that content.
    let may_be_push =
        request.method() == Method::HEAD && request.extensions().get::<IsPull>().is_none();
    let is_here = public_in.as_ref().map_or(path.is_manifest, |repository| {
        *repository == place.repository
    });
    if !is_sound || (may_be_push && !is_here) {
        return None;
    }
    if let Some(repository) = public_in {
        let closure = topic
            .closure(&closed_note(&repository), Reach::Keepers)
            .await;
        if !closure.spares(&youngest) {
            if mode != OutagePulls::All {
                return None;
            }
            let pulled = topic.find(&for_all_note(&place.name), Reach::Keepers).await;
            return allowed(&pulled, mode, false).filter(|pulled| *pulled == content);
        }
    }
    Some(content)
}

/// Whether a cache has `content`. `None` if that cannot be told.
async fn is_in_cluster(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    content: &ContentDescriptor,
) -> Option<bool> {
    let exact = note_recording::by_digest(request, &content.digest)?;
    let tasks = tasks_at(&origin.url(exact.uri().path())?)?;
    let sought = [tasks.map(|task| (task, None)).to_vec()];
    let topic = Topic::of(&registries.client.node, origin.url("/")?)?;
    topic.find_files(&sought, true).await.pop()?
}

/// The content that the setting lets a client have.
fn allowed(found: &Found, mode: OutagePulls, is_tag: bool) -> Option<ContentDescriptor> {
    let note = found.youngest.as_ref()?;
    let youngest = ImageNote::of(note)?;
    if mode == OutagePulls::All {
        // The note of private content travels only if its host had this setting during the pull.
        return youngest
            .content
            .filter(|_| youngest.public_in.is_some() || note.travels);
    }
    youngest.public_in.as_ref()?;
    let record = if is_tag {
        ImageNote::of(found.own.as_ref()?)?
    } else {
        youngest
    };
    record.public_in.and(record.content)
}

/// A registry may resolve a tag differently for each kind of client.
fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let media_type = media_type.split(';').next().unwrap_or_default().trim();
    let values = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut types = values
        .flat_map(|value| value.split([',', ';']))
        .map(str::trim);
    !headers.contains_key(ACCEPT) || types.any(|found| found == "*/*" || found == media_type)
}

/// The head that the registry would send for `content`.
pub fn head_of(content: &ContentDescriptor) -> Response<Body> {
    let mut answer = Response::new(body::empty());
    *answer.status_mut() = StatusCode::OK;
    answer.extensions_mut().insert(StaleMarker);
    let headers = answer.headers_mut();
    headers.insert(
        "docker-distribution-api-version",
        HeaderValue::from_static("registry/2.0"),
    );
    if content.digest.is_empty() {
        return answer;
    }
    let media_type = Some(content.media_type.as_str()).filter(|text| !text.is_empty());
    set(
        headers,
        CONTENT_TYPE,
        media_type.unwrap_or("application/octet-stream").to_owned(),
    );
    set(headers, CONTENT_LENGTH, content.length.to_string());
    set(headers, ETAG, format!("\"{}\"", content.digest));
    set(headers, DIGEST, content.digest.clone());
    // Engines show warnings with this code to their users.
    let warning = "299 - \"dfnode: the registry is down or busy; the cluster serves this image\"";
    headers.insert(WARNING, HeaderValue::from_static(warning));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_media_types_parameters_do_not_matter() {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("a/b;q=1, a/c"))]);
        assert!(accepts(&headers, "a/b; charset=utf-8"));
        assert!(!accepts(&headers, "a/d; charset=utf-8"));
    }
}
