//! Remembers what has lately gone wrong with each upstream, until it works again. The list of problems reads this.
//!
//! Everybody may see an incident, so it names a server but never a path, a repository or a bucket.

use std::collections::BTreeMap;

use dfnode_base::ambient::unix_millis;
use parking_lot::Mutex;
use url::Url;

use crate::origin::Origin;

/// The limit on incidents. A further one replaces the one that was seen longest ago.
const MAX_INCIDENTS: usize = 256;
/// Pulls that fail for longer are more than a brief outage, even if the server answers other requests.
const BRIEF_MS: u64 = 60_000;

/// What has gone wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// The server is down or busy, whether or not the cluster stands in for it.
    Down,
    /// The proxy has answered a pull with an error.
    FailedPull,
    /// The same for a name that does not resolve and has never answered, which may be a typing error.
    UnknownRegistry,
    /// The layers that this engine pulls keep going past the cluster.
    UnsharedPulls(&'static str),
    /// A file has not fitted the cache.
    NoRoom,
}

/// The repetitions of one incident with one server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Occurrences {
    /// The last known cause. It may be empty.
    pub cause: String,
    /// How many there were.
    pub count: u64,
    /// When the first was, in milliseconds since 1970.
    pub since_unix_ms: u64,
    /// Whether they fell into a brief outage, after which the server has answered again.
    pub has_passed: bool,
    last_unix_ms: u64,
}

impl Occurrences {
    fn is_current(&self, unix_ms: u64) -> bool {
        unix_ms.abs_diff(self.last_unix_ms) < Incidents::MEMORY_MS
    }
}

/// The incidents of one node.
#[derive(Debug, Default)]
pub struct Incidents(Mutex<BTreeMap<(Incident, String), Occurrences>>);

impl Incidents {
    /// How long a failure counts if nothing shows that it has ended.
    pub const MEMORY_MS: u64 = 15 * 60 * 1000;

    /// The public name of the server of `url`.
    pub fn server_of(url: &Url) -> String {
        Origin::of_url(url).map_or_else(
            || format!("a source of {}:// URLs", url.scheme()),
            |origin| origin.authority.to_string(),
        )
    }

    /// Records an incident. An empty `cause` keeps the known one.
    pub fn add(&self, incident: Incident, server: &str, cause: &str) {
        let (mut all, key, now) = (self.0.lock(), (incident, server.to_owned()), unix_millis());
        let mut seen = all
            .remove(&key)
            .filter(|it| it.is_current(now))
            .unwrap_or_default();
        if all.len() >= MAX_INCIDENTS
            && let Some(oldest) = all
                .iter()
                .min_by_key(|it| it.1.last_unix_ms)
                .map(|it| it.0.clone())
        {
            all.remove(&oldest);
        }
        if seen.count == 0 {
            seen.since_unix_ms = now;
        }
        if !cause.is_empty() {
            cause.clone_into(&mut seen.cause);
        }
        (seen.count, seen.last_unix_ms) = (seen.count + 1, now);
        seen.has_passed = false;
        all.insert(key, seen);
    }

    /// Ends an incident, because the same thing has worked.
    pub fn end(&self, incident: Incident, server: &str) {
        let was_there = self
            .0
            .lock()
            .remove(&(incident, server.to_owned()))
            .is_some();
        if was_there && incident == Incident::Down {
            self.end_outage(server);
        }
    }

    /// Records that a server answers again, after it was down or busy.
    pub(crate) fn end_outage(&self, server: &str) {
        let mut all = self.0.lock();
        all.remove(&(Incident::Down, server.to_owned()));
        if let Some(pulls) = all.get_mut(&(Incident::FailedPull, server.to_owned())) {
            pulls.has_passed = pulls.last_unix_ms.abs_diff(pulls.since_unix_ms) < BRIEF_MS;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// The cause of a current incident.
    pub fn cause(&self, incident: Incident, server: &str) -> Option<String> {
        let all = self.0.lock();
        let seen = all.get(&(incident, server.to_owned()))?;
        seen.is_current(unix_millis()).then(|| seen.cause.clone())
    }

    /// The current incidents, each with its server.
    pub fn current(&self) -> BTreeMap<(Incident, String), Occurrences> {
        let (mut all, now) = (self.0.lock(), unix_millis());
        all.retain(|_, seen| seen.is_current(now));
        all.clone()
    }

    /// Records whether the source of `url` has answered a caller of the node. Hubs are recorded where they are asked.
    pub fn saw_source(&self, url: &Url, failure: Option<&str>) {
        if matches!(url.scheme(), "hf" | "modelscope" | "dfnode" | "file") {
            return;
        }
        match failure {
            Some(cause) => self.add(Incident::Down, &Self::server_of(url), cause),
            None => self.end(Incident::Down, &Self::server_of(url)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_pulls_pass_with_their_outage() {
        let incidents = Incidents::default();
        let has_passed = || incidents.current().values().any(|it| it.has_passed);
        incidents.add(Incident::FailedPull, "a", "");
        incidents.end(Incident::Down, "a");
        assert!(!has_passed(), "they had another cause");
        incidents.add(Incident::Down, "a", "");
        incidents.end(Incident::Down, "a");
        assert!(has_passed());
        incidents.add(Incident::FailedPull, "a", "");
        assert!(!has_passed());
    }

    #[test]
    fn incidents_are_bounded_and_name_no_bucket() {
        let incidents = Incidents::default();
        (0..2 * MAX_INCIDENTS).for_each(|it| incidents.add(Incident::Down, &it.to_string(), ""));
        incidents.saw_source(&"s3://secret/key".parse().unwrap(), Some("why"));
        assert_eq!(incidents.current().len(), MAX_INCIDENTS);
        assert_eq!(
            incidents
                .cause(Incident::Down, "a source of s3:// URLs")
                .unwrap(),
            "why"
        );
    }
}
