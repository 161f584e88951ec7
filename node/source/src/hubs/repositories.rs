//! Remembers for a short time what hubs have listed for each credential, and whether it may read their files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::AUTHORIZATION_TTL;
use dfnode_tracker::SourceFailure;
use hyper::header::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::file::{Class, File, is_hash};
use super::{Hub, Place};
use crate::ReadRequest;

/// The limit on listed files of all repositories together. Further ones cost a request each.
const MAX_FILES: usize = 100_000;
/// Other listings make room for this many files of a new page.
const PAGE_FILES: usize = 3000;
/// The limit on pairs of repository and credential.
const MAX_REPOSITORIES: usize = 256;
/// A listing that nobody has used for this long is dropped when another comes.
const IDLE_TTL: Duration = Duration::from_mins(10);

/// Keys are hashes, because a credential is secret and a path may be long.
#[derive(Debug, Default)]
pub(crate) struct Repositories(Mutex<BTreeMap<[u8; 32], Repository>>);

#[derive(Debug)]
struct Repository {
    /// By revision and path, with the time of the listing.
    files: BTreeMap<[u8; 32], (File, Instant)>,
    /// It is locked during a request, so that other files wait for the outcome.
    consent: Arc<tokio::sync::Mutex<Option<Consent>>>,
    used_at: Instant,
}

/// The hub has let the caller read a file.
#[derive(Debug, Clone, Copy)]
struct Consent {
    asked: Instant,
    /// `None` if that proves nothing, so that each file is asked for.
    class: Option<Class>,
    is_from_node: bool,
}

pub(super) fn key_of(request: &ReadRequest, place: &Place) -> [u8; 32] {
    let fields = (place.hub, &place.endpoint, place.name(), request.secrets());
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{fields:?}").as_bytes());
    hasher.update(request.what.cacert.as_deref().unwrap_or_default());
    hasher.finalize().into()
}

pub(super) fn file_key(place: &Place) -> [u8; 32] {
    blake3::hash(format!("{:?}", (&place.revision, &place.path)).as_bytes()).into()
}

/// Whether a gated repository may give this file to anybody, as a part of its card or its terms.
pub fn may_be_on_display(path: &str) -> bool {
    const WORDS: [&str; 6] = ["readme", "licen", "notice", "policy", "terms", "copying"];
    const ENDINGS: [&str; 12] = [
        "md", "pdf", "png", "jpg", "jpeg", "gif", "svg", "webp", "avif", "mp4", "webm", "mov",
    ];
    let path = path.to_ascii_lowercase();
    let has_ending = |(_, ending)| ENDINGS.contains(&ending);
    path.split('/').any(|part| part.starts_with('.'))
        || WORDS.iter().any(|word| path.contains(word))
        || path.rsplit_once('.').is_some_and(has_ending)
}

impl Repositories {
    pub(super) fn keep_listing(
        &self,
        request: &ReadRequest,
        folder: &Place,
        files: impl Iterator<Item = (Place, File)>,
    ) {
        let (mut all, key, now) = (self.0.lock(), key_of(request, folder), Instant::now());
        all.retain(|_, repository| now - repository.used_at < IDLE_TTL);
        let kept = make_room(&mut all, &key);
        let repository = all.entry(key).or_insert_with(|| Repository {
            files: BTreeMap::new(),
            consent: Arc::default(),
            used_at: now,
        });
        let files = files.filter(|(_, file)| file.digest.is_some());
        let files = files.map(|(place, file)| (file_key(&place), (file, now)));
        repository
            .files
            .extend(files.take(MAX_FILES.saturating_sub(kept)));
        repository.used_at = now;
    }

    /// Ends the caller's authorization for the repository if the response with these `headers` is a refusal.
    pub(crate) fn hear(&self, request: &ReadRequest, failure: &SourceFailure, headers: &HeaderMap) {
        // To a user whom it knows, the hub denies that a private repository exists.
        let is_denied = headers
            .get("x-error-code")
            .is_some_and(|it| it == "RepoNotFound");
        if (is_denied || matches!(failure, SourceFailure::Refused { .. }))
            && let Some(hub) = Hub::of(&request.what.url)
            && let Ok(place) = Place::of_request(hub, &request.what.url)
            && let Some(repository) = self.0.lock().get_mut(&key_of(request, &place))
        {
            repository.consent = Arc::default();
        }
    }

    /// Returns the listed file if the caller may read its class. Otherwise `ask` must read from the hub; it gets
    /// what is listed. Its success counts for other files if `prove` finds a [proof](super::gates::proof_of_access).
    pub(super) async fn file<F, P>(
        &self,
        request: &ReadRequest,
        place: &Place,
        max_age: Duration,
        ask: impl FnOnce(Option<File>) -> F,
        prove: impl FnOnce() -> P,
    ) -> Result<File, SourceFailure>
    where
        F: Future<Output = Result<File, SourceFailure>>,
        P: Future<Output = Option<Instant>>,
    {
        let listed = self
            .0
            .lock()
            .get_mut(&key_of(request, place))
            .and_then(|repository| {
                let (file, at) = repository.files.get(&file_key(place))?;
                let is_fresh =
                    is_hash(&place.revision) || at.elapsed() < max_age.min(AUTHORIZATION_TTL);
                repository.used_at = Instant::now();
                is_fresh.then(|| (file.clone(), Arc::clone(&repository.consent)))
            });
        let Some((file, consent)) = listed else {
            return ask(None).await;
        };
        let (mut consent, class) = (consent.lock().await, Some(file.class()));
        let recent = consent.filter(|it| it.asked.elapsed() < AUTHORIZATION_TTL);
        if let Some(Consent { is_from_node, .. }) = recent.filter(|it| it.class >= class) {
            return Ok(File {
                is_from_node,
                ..file
            });
        }
        if may_be_on_display(&place.path) || recent.is_some_and(|it| it.class.is_none()) {
            drop(consent);
            return ask(Some(file)).await;
        }
        let asked = Instant::now();
        let file = ask(Some(file)).await?;
        let proof = prove().await;
        *consent = Some(Consent {
            asked: proof.map_or(asked, |it| it.min(asked)),
            class: proof.and(class),
            is_from_node: file.is_from_node,
        });
        Ok(file)
    }
}

/// Drops the least recently used other listings until a page of `key` fits. Returns the number of files that remain.
fn make_room(all: &mut BTreeMap<[u8; 32], Repository>, key: &[u8; 32]) -> usize {
    loop {
        let kept: usize = all.values().map(|repository| repository.files.len()).sum();
        let others = || all.iter().filter(|(other, _)| *other != key);
        let is_full = others().count() >= MAX_REPOSITORIES || kept + PAGE_FILES > MAX_FILES;
        let oldest = others().min_by_key(|(_, repository)| repository.used_at);
        let Some((&oldest, _)) = oldest.filter(|_| is_full) else {
            return kept;
        };
        all.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_listing_makes_room() {
        let listing = |number: u8| Repository {
            files: BTreeMap::new(),
            consent: Arc::default(),
            used_at: Instant::now() + Duration::from_hours(u64::from(u8::MAX - number)),
        };
        let mut all: BTreeMap<_, _> = (0..=u8::MAX).map(|n| ([n; 32], listing(n))).collect();
        make_room(&mut all, &[0; 32]);
        assert_eq!(all.len(), MAX_REPOSITORIES);
        make_room(&mut all, blake3::hash(b"new").as_bytes());
        assert_eq!(all.len(), MAX_REPOSITORIES - 1);
        assert!(!all.contains_key(&[u8::MAX; 32]));
    }
}
