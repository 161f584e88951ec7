//! Metadata about the origin of a task.

use std::collections::BTreeSet;

use dfnode_tracker::Digest;

/// The limit on authorities per task.
const MAX_AUTHORITIES: usize = 64;

/// The origin of a task, persisted in the index. See the `record` module for how to add a field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct About {
    /// The URL of the first request, if it may be stored. For content by digest, its fragment says whether it is public.
    pub url: Option<String>,
    /// The expected digest of the whole file.
    pub digest: Option<Digest>,
    /// Whether the request to the source carried credentials.
    pub credentialed: bool,
    /// Each `scheme://host:port` that served the content or proved that it holds it.
    pub authorities: BTreeSet<String>,
    /// When the source last confirmed the version, in milliseconds since 1970. A node ignores the steps of the wall clock
    /// since the cache was made.
    pub validated_at_ms: u64,
}

impl About {
    /// Notes a confirmation, unless its time is unknown.
    pub(super) fn confirm(&mut self, time: u64) {
        if time > 0 {
            self.validated_at_ms = time;
        }
    }

    /// Adds the information in `newer`, keeping an existing URL or digest.
    pub(super) fn merge(&mut self, newer: Self) {
        self.url = self.url.take().or(newer.url);
        self.digest = self.digest.take().or(newer.digest);
        self.authorities.extend(newer.authorities);
        self.bound();
        self.confirm(newer.validated_at_ms);
    }

    /// Drops authorities beyond the limit. A dropped authority has to repeat its content proof.
    pub(super) fn bound(&mut self) {
        while self.authorities.len() > MAX_AUTHORITIES {
            self.authorities.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authorities_of_a_task_are_bounded() {
        let mut about = About::default();
        for number in 0..500 {
            about.merge(About {
                authorities: BTreeSet::from([format!("https://registry-{number}:443")]),
                ..About::default()
            });
        }
        assert_eq!(about.authorities.len(), MAX_AUTHORITIES);
    }
}
