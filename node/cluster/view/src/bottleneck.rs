//! Chooses the download that `why` explains, and names its limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::content::Kind;
use crate::downloads::{Download, State, Wait};
use crate::sanitized_text::{counted, size};

/// The endings of weights and of the shards of data sets. They tell such a file while its length is unknown.
const WEIGHTS: [&str; 10] = [
    "safetensors",
    "gguf",
    "bin",
    "pt",
    "pth",
    "ckpt",
    "onnx",
    "h5",
    "msgpack",
    "parquet",
];
/// A file of a model is an accessory if another is this many times as long.
const ACCESSORY_FACTOR: u64 = 100;

/// Sorts the downloads that match `name`, the most telling first: that very name, a running one, a whole folder, model
/// or image, a model's weights, and of an image's layers or a model's files the one that was waited for longest.
pub fn sort_for_why(matches: &mut [Download], name: &str) {
    let length = |it: &Download| it.subject.length.unwrap_or(it.progress.wanted_bytes);
    let files = matches.iter().filter(|it| !it.subject.has_files);
    let of_models = files.filter(|it| it.subject.kind == Kind::Model);
    let least = of_models.map(length).max().unwrap_or(0) / ACCESSORY_FACTOR;
    matches.sort_by_key(|it| {
        let (subject, is_model) = (&it.subject, it.subject.kind == Kind::Model);
        let is_named_so = subject
            .name
            .rsplit_once('.')
            .is_some_and(|(_, ending)| WEIGHTS.contains(&ending));
        let is_unknown = subject.length.is_none() && it.state != State::Done;
        let is_accessory = length(it) < least && !(is_named_so && is_unknown);
        let times = it.progress.waited_seconds.values();
        let waited = times.fold(0, |sum, it| it.saturating_add(sum));
        let rank = (
            is_model && is_accessory,
            is_model && !is_named_so,
            Reverse((waited, length(it))),
        );
        (
            *subject.name != *name,
            it.state != State::Running,
            !subject.has_files,
            (!subject.has_files && (is_model || subject.part.is_some())).then_some(rank),
        )
    });
}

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
            None if self.state == State::Abandoned => {
                "its client disconnected before the end".to_owned()
            }
            None if is_running => "nothing has held it up so far".to_owned(),
            None if self.subject.has_files && progress.bytes.total() == 0 => {
                "no file had to be downloaded".to_owned()
            }
            None if progress.bytes.total() == progress.bytes.from_cache => {
                "the last request found it in the cache".to_owned()
            }
            None => "no delay lasted a second or longer".to_owned(),
            Some(Wait::Source) if progress.bytes.from_parent > progress.bytes.source_alone() => {
                format!(
                    "the parent cluster {is} the limit: it {sends} {}/s{error}",
                    size(progress.rates.from_parent)
                )
            }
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
                "a setting {is} the limit, at {} a host: --local-limit, --total-limit or the downloads at once; or else the source allows no further connection",
                each(progress.rates.total())
            ),
            Some(Wait::Room) => format!("the cache's disk {is} the limit: it {is} slow or full"),
            Some(Wait::Validation) => format!(
                "the source {is} the limit: {server} {is} slow to confirm the file's version or the client's access{error}"
            ),
            Some(Wait::Lease) => format!(
                "the turn to read the source {is} the limit: --source-concurrency allows no further reader, or the host \
                 that schedules this download {is} slow to answer"
            ),
            Some(Wait::Unknown) => format!("the reason for the wait {is} not known"),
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
    use crate::downloads::{Progress, Run, Subject};

    fn file(name: &str, length: Option<u64>, state: State, waited: u64) -> Download {
        let subject = Subject {
            id: name.into(),
            name: name.into(),
            part: None,
            kind: Kind::Model,
            server: "hub".into(),
            is_private: false,
            length,
            has_files: false,
            files: 0,
            within: None,
        };
        let progress = Progress {
            waited_seconds: [(Wait::Source, waited)].into(),
            ..Progress::default()
        };
        Download::of(subject, &Run::new("host".into(), state, progress))
    }

    #[test]
    fn a_model_is_explained_by_its_weights() {
        let done = |name, length, waited| file(name, Some(length), State::Done, waited);
        let (config, weights) = (done("config.json", 700, 9), done("1.gguf", 900_000, 0));
        let failed = file("model.safetensors", None, State::Failed, 0);
        for (name, first, second) in [
            ("model", &weights, &config),
            ("model", &weights, &done("tokenizer.json", 90_000, 9)),
            ("model", &weights, &done("training_args.bin", 900, 9)),
            ("model", &done("weights", 900_000, 0), &config),
            ("model", &done("2.gguf", 90_000, 5), &weights),
            ("model", &failed, &config),
            ("model", &weights, &failed),
            ("model", &file("a.json", None, State::Running, 0), &weights),
            ("config.json", &config, &weights),
        ] {
            let mut matches = [second.clone(), first.clone()];
            sort_for_why(&mut matches, name);
            assert_eq!(matches[0], *first);
        }
    }

    #[test]
    fn hosts_behind_a_reader_wait_for_the_source() {
        use Wait::{Limit, Peers, Source};
        assert_eq!(limit_of(&[(Source, 1), (Peers, 99)].into()), Some(Source));
        assert_eq!(limit_of(&[(Source, 1), (Limit, 9)].into()), Some(Limit));
        assert_eq!(limit_of(&[(Source, 0), (Peers, 1)].into()), Some(Peers));
        assert_eq!(limit_of(&[(Peers, 0)].into()), None);
    }
}
