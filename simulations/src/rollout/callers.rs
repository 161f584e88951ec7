//! The files, and the callers that download a few of them at a time.

use std::ops::Range;
use std::time::Duration;

use dfnode_tracker::{
    BlockDigest, BlockIndex, Digest, DownloadRequest, Layout, MAX_SMALL_FILE_BYTES, Rng,
    SourceHead, TaskId, Tracker as _, Validators,
};

use super::{Input, RolloutParams, World, numbered_id};
use crate::flash_crowd::micros;

pub(super) struct File {
    pub(super) task: TaskId,
    pub(super) length: u64,
    pub(super) head: SourceHead,
    layout: Layout,
    work: usize,
}

/// The content of a small file, which the tracker hashes itself.
pub(super) fn content(length: u64) -> Vec<u8> {
    vec![0; usize::try_from(length).expect("a small file")]
}

impl File {
    pub(super) fn all(plan: &RolloutParams, rng: &mut Rng) -> Vec<Self> {
        let mut files = Vec::new();
        for (number, work) in plan.works.iter().enumerate() {
            for &length in &work.lengths {
                let id = numbered_id(rng, files.len());
                let head = SourceHead {
                    length: Some(length),
                    validators: Validators {
                        etag: Some("\"1\"".to_owned()),
                        last_modified: None,
                    },
                    digest: work.is_by_digest.then_some(Digest::Sha256(id)),
                    ranges: true,
                    public: true,
                    ..SourceHead::default()
                };
                files.push(Self {
                    task: TaskId::from_bytes(id),
                    length,
                    head,
                    layout: Layout::of_length(length).expect("a file that can be cut"),
                    work: number,
                });
            }
        }
        files
    }

    pub(super) fn bytes_of(&self, block: BlockIndex) -> u64 {
        let range = self.layout.range_of(block);
        range.end - range.start
    }

    pub(super) fn digest(&self, block: BlockIndex) -> BlockDigest {
        if self.length <= MAX_SMALL_FILE_BYTES {
            BlockDigest::of(&content(self.bytes_of(block)))
        } else {
            BlockDigest::of(&block.0.to_le_bytes())
        }
    }
}

/// One host's progress with one work.
pub(super) struct CallerProgress {
    unasked: Range<usize>,
    missing: usize,
}

impl CallerProgress {
    pub(super) fn all(plan: &RolloutParams) -> Vec<Self> {
        let mut end = 0;
        let counts = plan.works.iter().map(|work| work.lengths.len());
        let callers = counts.map(|missing| {
            end += missing;
            let unasked = end - missing..end;
            Self { unasked, missing }
        });
        callers.collect()
    }
}

impl World<'_> {
    pub(super) fn plan_callers(&mut self) {
        for (number, work) in self.plan.works.iter().enumerate() {
            let (first, last) = (micros(work.begins.start), micros(work.begins.end));
            for host in 0..self.plan.hosts {
                let at = match work.turns.iter().find(|(one, _)| *one == host) {
                    Some((_, at)) => micros(*at),
                    None if !work.turns.is_empty() => continue,
                    None => first + self.rng.below(last - first) * u64::from(host > 0),
                };
                for _ in 0..work.at_once {
                    self.ask_for_next(at, host, number);
                }
                if work.is_awaited && !work.lengths.is_empty() {
                    self.awaited.insert((host, number));
                }
            }
        }
    }

    fn ask_for_next(&mut self, after: u64, host: usize, work: usize) {
        if let Some(file) = self.hosts[host].callers[work].unasked.next() {
            self.input_later(after, host, Input::CallerComes(file));
        }
    }

    pub(super) fn register(&mut self, host: usize, file: usize) {
        self.hosts[host].wanted.insert(file);
        let (now, file) = (self.clock(), &self.files[file]);
        let work = &self.plan.works[file.work];
        let request = DownloadRequest {
            can_read: host == 0 || work.all_read,
            credentialed: false,
            named: file.head.named().filter(|_| work.is_by_digest),
            seen: None,
            max_age: Duration::from_mins(1),
            part: None,
        };
        let tracker = &mut self.hosts[host].tracker;
        tracker.set_background(now, &file.task, work.is_background);
        tracker.register(now, file.task, request);
    }

    pub(super) fn store(&mut self, host: usize, file: usize, block: BlockIndex) {
        let file = &self.files[file];
        let stored = &mut self.report.works[file.work].stored;
        stored.push((self.now, host, file.bytes_of(block)));
    }

    pub(super) fn leave(&mut self, host: usize, file: usize) {
        let File { task, work, .. } = self.files[file];
        let (now, state) = (self.clock(), &mut self.hosts[host]);
        state.tracker.service_down(now, &task);
        state.tracker.set_background(now, &task, false);
        state.callers[work].missing -= 1;
        if state.callers[work].missing == 0 {
            self.awaited.remove(&(host, work));
            let ends = &mut self.report.works[work].ends;
            ends.push(Duration::from_micros(self.now));
        }
        self.ask_for_next(0, host, work);
    }
}
