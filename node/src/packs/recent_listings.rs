//! Remembers which small files a store has just listed for whom. A caller can ask only for a pack of such files.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_api::access::{CredentialHash, task_of};
use dfnode_api::get::Fetch;
use dfnode_base::ambient::random_bytes;
use dfnode_source::Page;
use dfnode_source::pack::PackedFile;
use parking_lot::Mutex;
use tokio::time::Instant;

/// For how long a listing is fresh.
const LIFETIME: Duration = Duration::from_mins(10);
/// The limits on what is remembered. The oldest pages are forgotten first, and their files then come one by one.
const MAX_FILES: usize = 1 << 20;
const MAX_PAGES: usize = 2048;

/// The pages that stores have lately listed.
pub(crate) struct ListedPages {
    /// Keeps callers from making up a file with the hash of a listed one.
    key: [u8; 32],
    pages: Mutex<VecDeque<ListedPage>>,
}

struct ListedPage {
    asked: Instant,
    /// The hash of each file, in ascending order.
    files: Vec<u64>,
}

impl ListedPages {
    pub(super) fn new() -> Self {
        Self {
            key: random_bytes(),
            pages: Mutex::default(),
        }
    }

    /// A key for the user, the credential, and all that selects the folder's content.
    fn key_of(&self, uid: u32, folder: &Fetch) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&uid.to_le_bytes());
        hasher.update(CredentialHash::of(folder, &self.key).as_bytes());
        hasher.update(task_of(folder, None).as_bytes());
        hasher.finalize().into()
    }

    /// Notes the `page` that the source has given when it was `asked` for `folder`.
    pub(crate) fn add(&self, uid: u32, folder: &Fetch, page: &Page, asked: Instant) {
        let key = self.key_of(uid, folder);
        let is_inside = |url: &url::Url| {
            (url.scheme(), url.authority(), url.query())
                == (
                    folder.url.scheme(),
                    folder.url.authority(),
                    folder.url.query(),
                )
        };
        let inside = page.entries.iter().filter(|entry| is_inside(&entry.url));
        let packable = inside.filter_map(PackedFile::of);
        let mut files: Vec<_> = packable.map(|file| hash(&key, &file)).collect();
        if files.is_empty() {
            return;
        }
        files.sort_unstable();
        files.shrink_to_fit();
        let mut pages = self.pages.lock();
        pages.push_front(ListedPage { asked, files });
        let mut count = 0;
        pages.truncate(MAX_PAGES);
        pages.retain(|page| {
            count += page.files.len();
            count <= MAX_FILES && page.asked.elapsed() < LIFETIME
        });
    }

    /// The age of the oldest of the pages that have listed `files`. `None` unless all were listed for this very request.
    pub(super) fn age(&self, uid: u32, folder: &Fetch, files: &[PackedFile]) -> Option<Duration> {
        let key = self.key_of(uid, folder);
        let hashes: Vec<_> = files.iter().map(|file| hash(&key, file)).collect();
        let (pages, mut last, mut age) = (self.pages.lock(), None, Duration::ZERO);
        for hash in hashes {
            let has_it = |page: &&ListedPage| page.files.binary_search(&hash).is_ok();
            let page = last.into_iter().chain(&*pages).find(has_it)?;
            (last, age) = (Some(page), age.max(page.asked.elapsed()));
        }
        (age < LIFETIME).then_some(age)
    }
}

fn hash(key: &[u8; 32], file: &PackedFile) -> u64 {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(&file.length.to_le_bytes());
    hasher.update(&(file.path.len() as u64).to_le_bytes());
    hasher.update(file.path.as_bytes());
    hasher.update(file.tag.as_bytes());
    let hash = hasher.finalize().as_bytes().first_chunk().copied();
    hash.map_or(0, u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use dfnode_api::get::Auth;
    use dfnode_source::Entry;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_callers_own_fresh_listing_counts() {
        let at = |url: &str, token: &str| {
            let mut request = Fetch::new(url.parse().unwrap());
            request.headers.push(("cookie".into(), token.into()));
            request
        };
        let (listed, folder) = (ListedPages::new(), at("s3://b/d/?endpoint=e", "mine"));
        let mut entry = Entry::new("f", "s3://b/d/f?endpoint=e".parse().unwrap());
        (entry.length, entry.tag) = (Some(5), Some("1".to_owned()));
        let file = PackedFile::of(&entry).unwrap();
        listed.add(7, &folder, &Page::new(vec![entry], None), Instant::now());
        let has = |uid, folder: &Fetch, other: &PackedFile| {
            let both = [file.clone(), other.clone()];
            listed.age(uid, folder, &both).is_some()
        };
        assert!(has(7, &folder, &file));
        assert!(!has(8, &folder, &file));
        for other in [
            at("s3://b/d/?endpoint=e", "another"),
            at("s3://b/d/?endpoint=x", "mine"),
            folder.clone().with_auth(Auth::LocalUser(7)),
        ] {
            assert!(!has(7, &other, &file));
        }
        for change in [
            |it: &mut PackedFile| it.length += 1,
            |it: &mut PackedFile| it.tag.push('1'),
            |it: &mut PackedFile| it.path.push('2'),
        ] {
            let mut other = file.clone();
            change(&mut other);
            assert!(!has(7, &folder, &other));
        }
        tokio::time::advance(LIFETIME).await;
        assert!(!has(7, &folder, &file));
    }
}
