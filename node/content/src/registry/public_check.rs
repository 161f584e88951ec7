//! Asks a registry whether it gives some content without a login.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use dfnode_http::origin::Origin;
use dfnode_http::{classify, copy, drain};
use dfnode_node::Handle;
use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::is_plain_404;
use hyper::header::{ACCEPT, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use tokio::time::Instant;
use tracing::warn;
use url::{Position, Url};

use super::image_notes::{
    ContentDescriptor, ImageNote, NoteKey, host_of, repository_hash, usual_queries,
};
use super::{ContentPath, anonymous, content_probe};
use crate::catalogue::notes::note_topic::answer_in;
use crate::upstream::credential::route_of;
use crate::upstream::{Client, redirect};

/// What a repository does with a request for some content that has no login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AnonymousAccess {
    Given,
    WantsLogin,
    Missing,
    Unknown,
}

/// Asks the registry for `content` without a login.
pub(super) async fn ask(
    client: &Client,
    origin: &Origin,
    request: &Request<()>,
    content: &ContentDescriptor,
) -> AnonymousAccess {
    let Some(path) = ContentPath::of(request.uri().path()) else {
        return AnonymousAccess::Unknown;
    };
    let was_redirected = &AtomicBool::new(false);
    let mut question = content_probe::about(request, path);
    // A registry hides a manifest from a client that does not accept its type.
    if let (true, Ok(media_type)) = (path.is_manifest, content.media_type.parse()) {
        question.headers_mut().append(ACCEPT, media_type);
    }
    let send = |question: Request<()>| async move {
        let last = redirect::send(client, origin, copy(&question)).await?;
        was_redirected.store(last.was_redirected(), Ordering::Relaxed);
        Ok(last.answer)
    };
    let Ok(answer) = anonymous::send(client, origin, &question, send).await else {
        return AnonymousAccess::Unknown;
    };
    let is_unnamed = !answer.headers().contains_key(content_probe::DIGEST);
    if path.is_manifest && answer.status() == StatusCode::OK && is_unnamed {
        *question.method_mut() = Method::GET;
        let answer = Box::pin(anonymous::send(client, origin, &question, send)).await;
        if let Ok(answer) = answer
            && let Some((given, _)) = Box::pin(content_probe::manifest_in(answer)).await
            && given.digest == content.digest
        {
            return AnonymousAccess::Given;
        }
        return AnonymousAccess::Unknown;
    }
    let is_plain = is_plain_404(answer.status(), answer.headers());
    if is_plain && content_probe::is_replaced(client, origin, request).await {
        return AnonymousAccess::Unknown;
    }
    // A CDN does not speak for the repository.
    let is_own = !was_redirected.load(Ordering::Relaxed) || path.is_manifest;
    match answer.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if is_own => AnonymousAccess::WantsLogin,
        // Any other refusal concerns only this content, and leaves its repository open.
        status if classify(status, answer.headers()).is_refusal() => AnonymousAccess::Missing,
        _ if content_probe::granted(&answer, path).as_ref() == Some(content) => {
            drain(answer).await;
            AnonymousAccess::Given
        }
        _ => AnonymousAccess::Unknown,
    }
}

/// A manifest or blob with its note.
pub struct NotedPart {
    origin: Origin,
    request: Request<()>,
    place: NoteKey,
    is_manifest: bool,
    record: ImageNote,
    note: Note,
}

impl NotedPart {
    /// The parts of public images among `urls` for which the registry has not answered, or an older release has not asked.
    #[dfnode_base::compiled_once]
    pub async fn unchecked(node: &Handle, urls: &[Url]) -> Vec<Self> {
        let mut parts = Vec::new();
        for url in urls {
            parts.extend(Self::find(node, url).await);
        }
        let repository = |it: &Self| (it.origin.clone(), it.place.repository.clone());
        let manifests = parts.iter().filter(|it| it.is_manifest && it.is_public());
        let public: BTreeSet<_> = manifests.map(repository).collect();
        parts.retain(|it| {
            !it.record.is_checked && (it.is_public() || public.contains(&repository(it)))
        });
        parts
    }

    /// The [unchecked](Self::unchecked) parts that this host has read with an older release.
    #[dfnode_base::compiled_once]
    pub async fn of_older_pulls(node: &Handle) -> Vec<Self> {
        Self::unchecked(node, &unchecked_urls(&node.own_notes())).await
    }

    /// Its registry.
    pub const fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Its URL, if it is noted as public in any repository.
    pub fn public_url(&self) -> Option<Url> {
        let mut url = self.origin.url(self.request.uri().path())?;
        url.set_query(self.request.uri().query());
        (self.note.travels && self.record.public_in.is_some()).then_some(url)
    }

    async fn find(node: &Handle, url: &Url) -> Option<Self> {
        let (origin, path) = (Origin::of_url(url)?, ContentPath::of(url.path())?);
        let agent = concat!("dfnode/", env!("CARGO_PKG_VERSION"));
        let request = Request::get(&url[Position::BeforePath..Position::AfterQuery]);
        let request = request.header(USER_AGENT, agent).body(()).ok()?;
        let (place, topic) = (NoteKey::of(&request, path)?, origin.url("/")?);
        let names = std::slice::from_ref(&place.name);
        let mut found = node.find_notes(&topic, names, Reach::Here).await;
        let own = found.pop()?.own?;
        Some(Self {
            origin,
            request,
            place,
            is_manifest: path.is_manifest,
            record: ImageNote::of(&own).filter(|it| it.content.is_some())?,
            note: own,
        })
    }

    fn is_public(&self) -> bool {
        self.note.travels && self.record.public_in.as_ref() == Some(&self.place.repository)
    }

    /// Finds out whether it is public, and notes that. Returns `None` if the registry gives no clear answer.
    #[dfnode_base::compiled_once]
    pub async fn check(self, client: &Client) -> Option<()> {
        let (topic, names) = (self.origin.url("/")?, [self.place.name.clone()]);
        let mut found = client.node.find_notes(&topic, &names, Reach::Keepers).await;
        // One repository's grant serves all hosts and images. A refusal may be another repository's.
        let granted = answer_in(&found.pop()?).filter(|note| {
            ImageNote::of(note).is_some_and(|it| it.is_checked && it.public_in.is_some())
        });
        let (was_granted, label) = (granted.is_some(), self.note.label.clone());
        let mut note = match granted {
            Some(note) => note,
            None => self.ask_registry(client).await?,
        };
        note.label = label;
        let notes = vec![(names[0].clone(), note)];
        client.node.write_notes(&topic, notes).await;
        if !was_granted {
            client.node.hooks().send_notes(&topic, &names).await;
        }
        Some(())
    }

    /// Asks for it without a login, and returns the note of the answer.
    async fn ask_registry(self, client: &Client) -> Option<Note> {
        let (mut record, mut note, mut at) = (self.record, self.note, Instant::now());
        let content = record.content.as_ref()?;
        match ask(client, &self.origin, &self.request, content).await {
            AnonymousAccess::Given => {
                (record.public_in, note.travels) = (Some(self.place.repository), true);
            }
            AnonymousAccess::WantsLogin | AnonymousAccess::Missing
                if record.public_in.is_some() =>
            {
                warn!(registry = %self.origin.authority, path = self.request.uri().path(), "an image may not work during an outage, because its registry does not give this part without a login");
                (record, at) = (ImageNote::default(), Instant::now());
            }
            AnonymousAccess::WantsLogin | AnonymousAccess::Missing => {}
            AnonymousAccess::Unknown => return None,
        }
        record.is_checked = true;
        (note.text, note.age) = (record.to_note().text, at.elapsed());
        Some(note)
    }
}

/// Whether [`unchecked_urls`] has this request, so that an older release's guess about it gets checked.
pub(super) fn is_checkable(origin: &Origin, request: &Request<()>, path: ContentPath<'_>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    path.prefix.is_empty()
        && route_of(request.headers()).is_empty()
        && usual_queries(&host_of(origin)).iter().any(|it| it == query)
}

/// The registry and the repository in a note's label.
fn last_pulled_from(note: &Note) -> Option<(&str, &str)> {
    let (host, image) = note.label.split_once('/')?;
    Some((host, image.split(':').next()?))
}

/// The URLs that the unchecked public ones among `notes` may be of, with either scheme.
///
/// A note has only a hash of the repository in which it is public. If images share a layer, its own label may name another,
/// and either of them may have been deleted since.
fn unchecked_urls(notes: &[Note]) -> Vec<Url> {
    let pulled: BTreeSet<_> = notes.iter().filter_map(last_pulled_from).collect();
    let mut by_hash = BTreeMap::new();
    for (host, repository) in pulled {
        for query in usual_queries(host) {
            let hash = repository_hash("", &query, repository);
            by_hash.insert((host, hash), (repository, query));
        }
    }
    let without_scheme = |note: &Note| {
        let record = ImageNote::of(note).filter(|it| !it.is_checked)?;
        let ((host, last), content) = (last_pulled_from(note)?, record.content?);
        let (repository, query) = by_hash.get(&(host, record.public_in?))?;
        let kind = if content.media_type.is_empty() {
            "blobs"
        } else {
            "manifests"
        };
        Some([*repository, last].map(|repository| {
            let rest = format!("{host}/v2/{repository}/{kind}/{}?{query}", content.digest);
            rest.trim_end_matches('?').to_owned()
        }))
    };
    let rests: BTreeSet<_> = notes.iter().filter_map(without_scheme).flatten().collect();
    let urls = rests
        .iter()
        .flat_map(|it| [format!("https://{it}"), format!("http://{it}")]);
    urls.flat_map(|it| it.parse()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_layer_is_checked_in_both_repositories() {
        let noted = |label: &str, digest: &str, is_checked| {
            let record = ImageNote {
                content: Some(ContentDescriptor {
                    digest: digest.to_owned(),
                    ..ContentDescriptor::default()
                }),
                public_in: Some(repository_hash("", "", "base")),
                is_checked,
            };
            let mut note = record.to_note();
            label.clone_into(&mut note.label);
            note
        };
        let urls = unchecked_urls(&[noted("r/base:1", "a", true), noted("r/app:1", "b", false)]);
        let urls: Vec<_> = urls.iter().map(Url::as_str).collect();
        assert_eq!(
            urls,
            [
                "https://r/v2/app/blobs/b",
                "http://r/v2/app/blobs/b",
                "https://r/v2/base/blobs/b",
                "http://r/v2/base/blobs/b"
            ]
        );
    }
}
