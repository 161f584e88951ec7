//! A Bloom filter of URLs and their folders. It spares a search for an absent URL from expanding every task.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// With 100,000 files, one search in a hundred looks at the compact tasks in vain.
const BYTES: usize = 256 * 1024;

/// It never forgets, which can only make a search slower.
pub(crate) struct UrlFilter(Vec<u8>);

impl UrlFilter {
    pub(crate) fn new() -> Self {
        Self(vec![0; BYTES])
    }

    pub(crate) fn insert(&mut self, url: &str) {
        let url = without_query(url);
        let folders = url.match_indices('/').map(|(at, _)| &url[..=at]);
        for (byte, bit) in folders.chain([url]).flat_map(places) {
            self.0[byte] |= bit;
        }
    }

    pub(crate) fn may_have(&self, name: &str) -> bool {
        places(name)
            .iter()
            .all(|(byte, bit)| self.0[*byte] & bit != 0)
    }
}

fn places(name: &str) -> [(usize, u8); 2] {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
    [hash, hash >> 32].map(|half| {
        (
            usize::try_from(half / 8 % BYTES as u64).unwrap_or(0),
            1 << (half % 8),
        )
    })
}

pub(crate) fn without_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or_default()
}
