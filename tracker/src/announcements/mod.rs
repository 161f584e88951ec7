//! Decides which downloads this node tells all members of by gossip, and when.
//!
//! An event costs every member some packets, so events are only about files of `MIN_ANNOUNCED_BYTES`, come from at most
//! `MAX_ANNOUNCERS` of a task's hosts and its first reader, and keep within the cluster's [budget]. Others hear of an event
//! only after a second or so. A node therefore waits a random time before it looks at the budget, which keeps many hosts from
//! spending it at once.
//!
//! Gossip keeps a limited number of events per node, so each stands by its `MAX_ANNOUNCED` largest and most recent files. Any
//! other file is found through its coordinator.

mod budget;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfnode_gossip::{EventKind, Now, Subject};

use self::budget::Budget;
pub(crate) use self::budget::MIN_ANNOUNCED_BYTES;
use crate::file::ids::TaskId;
use crate::output::Output;
use crate::protocol::gossip_events::{FileLengthEvent, Progress};
use crate::rng::Rng;

/// Maximum number of files that a node announces, with up to four events each. That is half of what gossip keeps per origin.
pub(crate) const MAX_ANNOUNCED: usize = 256;
/// A file announced this much later has the same priority as one twice its size.
const SECONDS_PER_DOUBLING: u64 = 3600;
/// The longest wait before an event, for each member and in all.
const WAIT_PER_MEMBER: Duration = Duration::from_millis(6);
const MAX_WAIT: Duration = Duration::from_secs(6);
/// A node that has just joined gets all standing events, which are no sign of a busy cluster.
const JOIN_TIME: Duration = Duration::from_secs(2);
/// The longest further wait before the first recovered file, for each member, because all may have restarted.
const RECOVERY_WAIT_PER_MEMBER: Duration = Duration::from_millis(50);
/// The pause between recovered files.
const RECOVERY_PERIOD: Duration = Duration::from_secs(1);

/// What a node would tell of a task.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Announcement {
    pub(crate) length: FileLengthEvent,
    /// The quarters that it holds.
    pub(crate) quarters: u8,
    /// The hosts that it knows to share the download, itself included.
    pub(crate) hosts: usize,
    /// The number of other members.
    pub(crate) members: usize,
    pub(crate) is_announcer: bool,
    pub(crate) is_first_reader: bool,
    pub(crate) is_recovered: bool,
}

/// An announced file.
#[derive(Debug, Default)]
struct AnnouncedFile {
    priority: u64,
    /// The kinds of its standing events.
    kinds: Vec<EventKind>,
    /// The quarters that were last told.
    quarters: Option<u8>,
}

/// The files that this node announces, or is about to.
#[derive(Debug, Default)]
pub(crate) struct Announcements {
    files: BTreeMap<TaskId, AnnouncedFile>,
    by_priority: BTreeSet<(u64, TaskId)>,
    /// The tasks that have news, and when each may tell them. There are at most `MAX_ANNOUNCED`.
    waiting: BTreeMap<TaskId, Now>,
    queue: BTreeSet<(Now, TaskId)>,
    /// The largest files from before the start, by their length.
    recovered: BTreeSet<(u64, TaskId)>,
    next_recovery: Now,
    /// From when on heard events count. `None` until the node has joined.
    counts_from: Option<Now>,
    budget: Budget,
}

fn random_wait(rng: &mut Rng, per_member: Duration, members: usize) -> Duration {
    let longest = per_member.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX));
    longest.mul_f64(rng.share())
}

impl Announcements {
    /// Notes that the node has joined a cluster of so many other members.
    pub(crate) fn begin(&mut self, now: Now, rng: &mut Rng, members: usize) {
        self.counts_from = Some(now + JOIN_TIME);
        if !self.recovered.is_empty() {
            self.next_recovery =
                now + JOIN_TIME + random_wait(rng, RECOVERY_WAIT_PER_MEMBER, members);
        }
    }

    /// Counts an event of another member.
    pub(crate) fn note_heard(&mut self, now: Now, members: usize) {
        if self.counts_from.is_some_and(|from| now >= from) {
            self.budget.charge(now, members);
        }
    }

    /// Notes a file of `bytes` that the store has. It counts as recovered if the node has yet to join.
    pub(crate) fn note_restored(&mut self, task: TaskId, bytes: u64) {
        if self.counts_from.is_none() && bytes >= MIN_ANNOUNCED_BYTES {
            self.recovered.insert((bytes, task));
            if self.recovered.len() > MAX_ANNOUNCED {
                self.recovered.pop_first();
            }
        }
    }

    /// Notes that a task has news.
    pub(crate) fn note_news(&mut self, now: Now, rng: &mut Rng, task: TaskId, members: usize) {
        if self.waiting.len() < MAX_ANNOUNCED && !self.waiting.contains_key(&task) {
            let most = MAX_WAIT.as_millis() / WAIT_PER_MEMBER.as_millis();
            let members = members.min(usize::try_from(most).unwrap_or(usize::MAX));
            let due = now + random_wait(rng, WAIT_PER_MEMBER, members);
            self.waiting.insert(task, due);
            self.queue.insert((due, task));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let has_recovered = self.counts_from.is_some() && !self.recovered.is_empty();
        let news = self.queue.first().map(|(due, _)| *due);
        news.into_iter()
            .chain(has_recovered.then_some(self.next_recovery))
            .min()
    }

    /// The next task whose news are due.
    pub(crate) fn poll_news(&mut self, now: Now) -> Option<TaskId> {
        self.queue.first().filter(|(due, _)| *due <= now)?;
        let (_, task) = self.queue.pop_first()?;
        self.waiting.remove(&task);
        Some(task)
    }

    /// The next recovered file that is due, largest first.
    pub(crate) fn poll_recovered(&mut self, now: Now) -> Option<TaskId> {
        self.counts_from.filter(|_| now >= self.next_recovery)?;
        self.recovered.pop_last().map(|(_, task)| task)
    }

    /// Publishes what the members have not been told yet, if the budget allows it.
    pub(crate) fn tell(
        &mut self,
        now: Now,
        out: &mut VecDeque<Output>,
        task: TaskId,
        news: Announcement,
    ) {
        let FileLengthEvent { version, bytes } = news.length;
        let progress = |quarters| Progress { version, quarters }.encode();
        let told = self.files.get(&task);
        let has_told = |kind| told.is_some_and(|file| file.kinds.contains(&kind));
        let quarters = told.and_then(|file| file.quarters);
        let mut events = Vec::new();
        if news.is_first_reader && !has_told(EventKind::Length) {
            events.push((EventKind::Length, news.length.encode()));
        }
        let holding = match quarters {
            None if news.is_recovered => Some(EventKind::Recover),
            _ if !news.is_announcer || quarters == Some(news.quarters) => None,
            None if news.quarters < Progress::COMPLETE => Some(EventKind::DownloadStart),
            _ => Some(EventKind::Progress),
        };
        events.extend(holding.map(|kind| (kind, progress(news.quarters))));
        let weight = bytes.saturating_mul(news.hosts as u64);
        if events.is_empty() || !self.budget.allows(now, &task, weight) {
            return;
        }
        let Some(file) = self.admit(now, out, task, bytes) else {
            return;
        };
        file.quarters = holding.map(|_| news.quarters).or(quarters);
        for (kind, _) in &events {
            if !file.kinds.contains(kind) {
                file.kinds.push(*kind);
            }
        }
        let subject = Subject::from_bytes(*task.as_bytes());
        for (kind, body) in events {
            self.budget.charge(now, news.members);
            out.push_back(Output::Publish {
                subject,
                kind,
                body,
            });
        }
        if news.is_recovered {
            self.next_recovery = now + RECOVERY_PERIOD;
        }
    }

    /// The entry of a file. If it is new and all are taken, it replaces one of a much lower priority, or gets none.
    fn admit(
        &mut self,
        now: Now,
        out: &mut VecDeque<Output>,
        task: TaskId,
        bytes: u64,
    ) -> Option<&mut AnnouncedFile> {
        if !self.files.contains_key(&task) {
            let doublings = u64::from(bytes.max(1).ilog2());
            let priority = doublings * SECONDS_PER_DOUBLING + now.as_micros() / 1_000_000;
            if self.files.len() >= MAX_ANNOUNCED {
                // A replacement costs withdrawals too, so require a clear margin.
                let (lowest, other) = *self.by_priority.first()?;
                if priority < lowest + SECONDS_PER_DOUBLING {
                    return None;
                }
                self.withdraw(out, &other);
            }
            self.by_priority.insert((priority, task));
            self.files.entry(task).or_default().priority = priority;
        }
        self.files.get_mut(&task)
    }

    /// Withdraws all events about a task.
    pub(crate) fn withdraw(&mut self, out: &mut VecDeque<Output>, task: &TaskId) {
        if let Some(due) = self.waiting.remove(task) {
            self.queue.remove(&(due, *task));
        }
        if let Some(file) = self.files.remove(task) {
            self.by_priority.remove(&(file.priority, *task));
            let subject = Subject::from_bytes(*task.as_bytes());
            out.extend(
                file.kinds
                    .into_iter()
                    .map(|kind| Output::Withdraw { subject, kind }),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Now = Now::from_micros(0);
    const LARGE: u64 = 1 << 30;

    fn task(number: u64) -> TaskId {
        TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
    }

    fn admits(announced: &mut Announcements, now: Now, number: u64, bytes: u64) -> bool {
        let out = &mut VecDeque::new();
        announced.admit(now, out, task(number), bytes).is_some()
    }

    fn full() -> Announcements {
        let mut announced = Announcements::default();
        for number in 0..MAX_ANNOUNCED as u64 {
            assert!(admits(&mut announced, START, number, LARGE));
        }
        announced
    }

    #[test]
    fn larger_and_newer_files_evict_others() {
        let mut announced = full();
        assert!(!admits(&mut announced, START, 1000, LARGE));
        assert!(admits(&mut announced, START, 1000, 2 * LARGE));
        let later = START + Duration::from_secs(SECONDS_PER_DOUBLING);
        assert!(admits(&mut announced, later, 1001, LARGE));
        assert!(announced.files.contains_key(&task(1000)));
        assert_eq!(announced.files.len(), MAX_ANNOUNCED);
        assert_eq!(announced.by_priority.len(), MAX_ANNOUNCED);
    }

    #[test]
    fn a_removed_file_frees_its_slot() {
        let mut announced = full();
        announced.withdraw(&mut VecDeque::new(), &task(3));
        assert!(admits(&mut announced, START, 1000, LARGE));
    }
}
