//! Names the limit of a download.

use std::collections::BTreeMap;

use crate::downloads::{Download, State, Wait};
use crate::text::{counted, size};

impl Download {
    /// Sets `limit` and `explanation`, once all hosts are merged.
    #[must_use]
    pub fn explained(mut self) -> Self {
        self.limit = match self.state {
            State::Running => limit_of(&self.waiting_for),
            State::Failed | State::Copying | State::Holds => None,
            State::Done | State::Abandoned => limit_of(&self.progress.waited_seconds),
        };
        self.explanation = self.words().into();
        self
    }

    fn words(&self) -> String {
        let (progress, server) = (&self.progress, &self.subject.server);
        let is_running = self.state == State::Running;
        let (is, sends) = if is_running {
            ("is", "sends")
        } else {
            ("was", "sent")
        };
        let error = self.error.as_ref().map(|error| format!(": {error}"));
        let error = error.unwrap_or_default();
        let hosts = if is_running {
            self.hosts.running
        } else {
            self.hosts.done
        };
        let each = |rate: u64| format!("{}/s", size(rate / hosts.max(1)));
        match self.limit {
            None if self.state == State::Failed => {
                format!("it failed on {}{error}", counted(self.hosts.failed, "host"))
            }
            None if self.state == State::Abandoned => "its caller left before the end".to_owned(),
            None if is_running => "nothing has held it up so far".to_owned(),
            None if progress.bytes.total() == progress.bytes.from_cache => {
                "it came from the cache".to_owned()
            }
            None => "nothing held it up for a second".to_owned(),
            Some(Wait::Source) if progress.rates.from_source == 0 => {
                format!("the source {is} the limit: {server} {sends} next to nothing{error}")
            }
            Some(Wait::Source) => format!(
                "the source {is} the limit: {server} {sends} {}/s{}",
                size(progress.rates.from_source),
                if hosts > 1 {
                    ", which the hosts share"
                } else {
                    ""
                }
            ),
            Some(Wait::Peers) => format!(
                "the transfer between hosts {is} the limit, at {} a host: their links, disks or upload limits",
                each(progress.rates.from_peers)
            ),
            Some(Wait::Limit) => format!(
                "a setting {is} the limit, at {} a host: --local-limit, --total-limit, or the downloads at once",
                each(progress.rates.total())
            ),
            Some(Wait::Room) => format!("the cache's disk {is} the limit: it {is} slow or full"),
            Some(Wait::Validation) => format!(
                "the source {is} the limit: {server} {is} slow to confirm the version or the caller{error}"
            ),
            Some(Wait::Lease | Wait::Unknown) => format!(
                "the file's coordinator {is} slow to answer; another host takes over from a dead one"
            ),
        }
    }
}

/// The reason that weighs most. Hosts that wait for peers wait for the source too, while one of them reads it.
fn limit_of(waits: &BTreeMap<Wait, u64>) -> Option<Wait> {
    let weight = |wait| waits.get(&wait).copied().unwrap_or(0);
    let (most, _) = waits.iter().filter(|it| *it.1 > 0).max_by_key(|it| *it.1)?;
    Some(if *most == Wait::Peers && weight(Wait::Source) > 0 {
        Wait::Source
    } else {
        *most
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_behind_a_reader_wait_for_the_source() {
        use Wait::{Limit, Peers, Source};
        assert_eq!(limit_of(&[(Source, 1), (Peers, 99)].into()), Some(Source));
        assert_eq!(limit_of(&[(Source, 1), (Limit, 9)].into()), Some(Limit));
        assert_eq!(limit_of(&[(Source, 0), (Peers, 1)].into()), Some(Peers));
        assert_eq!(limit_of(&[(Peers, 0)].into()), None);
    }
}
