//! Remembers for a short time what hubs have listed for each credential. A listing authorizes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_http::AUTHORIZATION_TTL;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::HubPath;
use super::file::{File, is_hash};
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
pub(crate) struct ListingCache(Mutex<BTreeMap<[u8; 32], CredentialListings>>);

#[derive(Debug)]
struct CredentialListings {
    /// By revision and path, with the time of the listing.
    files: BTreeMap<[u8; 32], (File, Instant)>,
    used_at: Instant,
}

pub(super) fn key_of(request: &ReadRequest, place: &HubPath) -> [u8; 32] {
    let fields = (place.hub, &place.endpoint, place.name(), request.secrets());
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{fields:?}").as_bytes());
    hasher.update(request.what.cacert.as_deref().unwrap_or_default());
    hasher.finalize().into()
}

pub(super) fn file_key(place: &HubPath) -> [u8; 32] {
    blake3::hash(format!("{:?}", (&place.revision, &place.path)).as_bytes()).into()
}

impl ListingCache {
    pub(super) fn keep_listing(
        &self,
        request: &ReadRequest,
        folder: &HubPath,
        files: impl Iterator<Item = (HubPath, File)>,
    ) {
        let (mut all, key, now) = (self.0.lock(), key_of(request, folder), Instant::now());
        all.retain(|_, repository| now - repository.used_at < IDLE_TTL);
        let kept = make_room(&mut all, &key);
        let repository = all.entry(key).or_insert_with(|| CredentialListings {
            files: BTreeMap::new(),
            used_at: now,
        });
        let files = files.filter(|(_, file)| file.digest.is_some());
        let files = files.map(|(place, file)| (file_key(&place), (file, now)));
        repository
            .files
            .extend(files.take(MAX_FILES.saturating_sub(kept)));
        repository.used_at = now;
    }

    /// The file at `place`, if a listing names it that is of a commit, or younger than `max_age`.
    pub(super) fn file(
        &self,
        request: &ReadRequest,
        place: &HubPath,
        max_age: Duration,
    ) -> Option<File> {
        let mut all = self.0.lock();
        let repository = all.get_mut(&key_of(request, place))?;
        let (file, at) = repository.files.get(&file_key(place))?;
        let is_fresh = is_hash(&place.revision) || at.elapsed() < max_age.min(AUTHORIZATION_TTL);
        repository.used_at = Instant::now();
        is_fresh.then(|| file.clone())
    }
}

/// Drops the least recently used other listings until a page of `key` fits. Returns the number of files that remain.
fn make_room(all: &mut BTreeMap<[u8; 32], CredentialListings>, key: &[u8; 32]) -> usize {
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
        let listing = |number: u8| CredentialListings {
            files: BTreeMap::new(),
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
