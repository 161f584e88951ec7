//! Outgoing inventories. Each coordinator has at most one unacknowledged message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use crate::file::ids::TaskId;
use crate::inventory::SCAN_BATCH;
use crate::protocol::message::Inventory;
use crate::rng::Rng;

/// Maximum number of files per message, chosen to fit in a packet.
pub(crate) const MAX_LISTED: usize = 128;
/// The acknowledgement timeout of each attempt.
const ACK_TIMEOUTS: [Duration; 3] = [
    Duration::from_millis(200),
    Duration::from_millis(500),
    Duration::from_secs(1),
];

/// The files queued for each coordinator.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queues: BTreeMap<PeerId, Queue>,
    /// Coordinators whose next message can go out.
    ready: BTreeSet<PeerId>,
    /// When each pending message is retried or abandoned.
    deadlines: BTreeSet<(Now, PeerId)>,
    /// Files that enter a coordinator's queue later.
    delayed: BTreeMap<(Now, PeerId), Vec<TaskId>>,
    /// Files that must be registered one by one.
    unlisted: Vec<(PeerId, TaskId)>,
}

#[derive(Debug, Default)]
struct Queue {
    files: Vec<TaskId>,
    sent: Option<SentInventory>,
    answers: InventorySupport,
}

#[derive(Debug)]
struct SentInventory {
    request: u64,
    files: Vec<TaskId>,
    tries: usize,
    deadline: Now,
}

/// Whether a coordinator understands inventories: a node of an older release skips them.
#[derive(Debug, Default, PartialEq, Eq)]
enum InventorySupport {
    #[default]
    Unknown,
    Always,
    /// The coordinator did not respond in this round.
    Never,
}

/// The work returned by [`Outbox::take_due`].
#[derive(Debug, Default)]
pub(crate) struct DueInventories {
    /// Messages to send.
    pub(crate) messages: Vec<(PeerId, Inventory)>,
    /// The next batch of files to register individually.
    pub(crate) unlisted: Vec<(PeerId, TaskId)>,
}

impl Outbox {
    /// Starts a round. Coordinators that did not respond in the previous one are retried.
    pub(crate) fn begin_round(&mut self) {
        for queue in self.queues.values_mut() {
            if queue.answers == InventorySupport::Never {
                queue.answers = InventorySupport::Unknown;
            }
        }
    }

    /// Whether a coordinator did not answer in this round.
    pub(crate) fn is_unanswered(&self, coordinator: &PeerId) -> bool {
        let queue = self.queues.get(coordinator);
        queue.is_some_and(|queue| queue.answers == InventorySupport::Never)
    }

    /// Queues a file for `coordinator`. It is sent once a message is full.
    pub(crate) fn add(&mut self, coordinator: PeerId, file: TaskId) {
        let queue = self.queues.entry(coordinator).or_default();
        queue.files.push(file);
        if queue.files.len() >= MAX_LISTED && queue.sent.is_none() {
            self.ready.insert(coordinator);
        }
    }

    /// Queues a file for `coordinator` once it is `at`.
    pub(crate) fn add_later(&mut self, at: Now, coordinator: PeerId, file: TaskId) {
        self.delayed
            .entry((at, coordinator))
            .or_default()
            .push(file);
    }

    /// Queues the delayed files that are due, if this node `still_has` them.
    pub(crate) fn release(&mut self, now: Now, still_has: impl Fn(&TaskId) -> bool) {
        while let Some(entry) = self.delayed.first_entry()
            && entry.key().0 <= now
        {
            let ((_, peer), files) = entry.remove_entry();
            let queue = self.queues.entry(peer).or_default();
            queue.files.extend(files.into_iter().filter(&still_has));
            if queue.sent.is_none() && !queue.files.is_empty() {
                self.ready.insert(peer);
            }
        }
    }

    /// Also schedules partly filled messages.
    pub(crate) fn flush(&mut self) {
        let waiting = self
            .queues
            .iter()
            .filter(|(_, queue)| queue.sent.is_none() && !queue.files.is_empty());
        self.ready.extend(waiting.map(|(peer, _)| *peer));
    }

    /// Handles an acknowledgement.
    pub(crate) fn acknowledged(&mut self, by: &PeerId, request: u64) {
        let Some(queue) = self.queues.get_mut(by) else {
            return;
        };
        let Some(sent) = queue.sent.take_if(|sent| sent.request == request) else {
            return;
        };
        self.deadlines.remove(&(sent.deadline, *by));
        queue.answers = InventorySupport::Always;
        if !queue.files.is_empty() {
            self.ready.insert(*by);
        }
    }

    /// Drops the queue of a departed member.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.ready.remove(peer);
        self.delayed.retain(|(_, other), _| other != peer);
        if let Some(sent) = self.queues.remove(peer).and_then(|queue| queue.sent) {
            self.deadlines.remove(&(sent.deadline, *peer));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        if !self.ready.is_empty() || !self.unlisted.is_empty() {
            return Some(Now::from_micros(0));
        }
        let due = [self.deadlines.first(), self.delayed.keys().next()];
        due.into_iter().flatten().map(|(at, _)| *at).min()
    }

    /// Handles timeouts and returns the work that is due.
    pub(crate) fn take_due(&mut self, now: Now, rng: &mut Rng) -> DueInventories {
        let mut due = DueInventories::default();
        while let Some((at, peer)) = self.deadlines.first().copied()
            && at <= now
        {
            self.deadlines.pop_first();
            due.messages.extend(self.repeat_or_give_up(now, peer));
        }
        let rest = self.unlisted.len().saturating_sub(SCAN_BATCH);
        due.unlisted = self.unlisted.split_off(rest);
        for peer in std::mem::take(&mut self.ready) {
            let Some(queue) = self.queues.get_mut(&peer) else {
                continue;
            };
            let rest = queue.files.len().saturating_sub(MAX_LISTED);
            let sent = queue.sent.insert(SentInventory {
                request: rng.draw() | 1,
                files: queue.files.split_off(rest),
                tries: 0,
                deadline: now + ACK_TIMEOUTS[0],
            });
            self.deadlines.insert((sent.deadline, peer));
            due.messages.push((peer, sent.message()));
        }
        due
    }

    fn repeat_or_give_up(&mut self, now: Now, peer: PeerId) -> Option<(PeerId, Inventory)> {
        let queue = self.queues.get_mut(&peer)?;
        let sent = queue.sent.as_mut()?;
        sent.tries += 1;
        if let Some(timeout) = ACK_TIMEOUTS.get(sent.tries) {
            sent.deadline = now + *timeout;
            self.deadlines.insert((sent.deadline, peer));
            return Some((peer, sent.message()));
        }
        let sent = queue.sent.take()?.files;
        let files = std::mem::take(&mut queue.files);
        // A coordinator that has acknowledged inventories before must be down. The next round lists the files to its
        // successor.
        if queue.answers != InventorySupport::Always {
            queue.answers = InventorySupport::Never;
            let files = files.into_iter().chain(sent);
            self.unlisted.extend(files.map(|file| (peer, file)));
        }
        None
    }
}

impl SentInventory {
    fn message(&self) -> Inventory {
        Inventory {
            request: self.request,
            files: self.files.iter().map(TaskId::prefix).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Now = Now::from_micros(1_000_000);
    const PEER: PeerId = PeerId::from_bytes([1; 32]);

    fn task(number: usize) -> TaskId {
        TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
    }

    fn filled(files: usize) -> Outbox {
        let mut outbox = Outbox::default();
        for number in 0..files {
            outbox.add(PEER, task(number));
        }
        outbox.flush();
        outbox
    }

    #[test]
    fn files_are_sent_in_sequential_full_messages() {
        let (mut outbox, mut rng) = (filled(2 * MAX_LISTED + 1), Rng::new(1));
        let mut sizes = Vec::new();
        loop {
            let mut due = outbox.take_due(START, &mut rng);
            assert!(due.messages.len() <= 1, "one at a time");
            let Some((_, message)) = due.messages.pop() else {
                break;
            };
            sizes.push(message.files.len());
            outbox.acknowledged(&PEER, message.request);
        }
        assert_eq!(sizes, [MAX_LISTED, MAX_LISTED, 1]);
        assert_eq!(outbox.poll_timeout(), None);
    }

    /// Runs all timeouts and collects the resulting work.
    fn be_silent(outbox: &mut Outbox, rng: &mut Rng) -> DueInventories {
        let mut all = outbox.take_due(START, rng);
        while let Some(at) = outbox.poll_timeout() {
            let due = outbox.take_due(at, rng);
            all.messages.extend(due.messages);
            all.unlisted.extend(due.unlisted);
        }
        all
    }

    #[test]
    fn an_unresponsive_coordinator_gets_individual_registrations() {
        let (mut outbox, mut rng) = (filled(MAX_LISTED + 1), Rng::new(1));
        let due = be_silent(&mut outbox, &mut rng);
        assert_eq!(due.messages.len(), ACK_TIMEOUTS.len());
        assert_eq!(due.unlisted.len(), MAX_LISTED + 1);
        assert!(outbox.is_unanswered(&PEER));
        outbox.begin_round();
        assert!(!outbox.is_unanswered(&PEER), "it is tried again");
    }

    #[test]
    fn a_previously_responsive_coordinator_gets_no_fallback() {
        let (mut outbox, mut rng) = (filled(MAX_LISTED + 1), Rng::new(1));
        let (_, first) = outbox.take_due(START, &mut rng).messages.remove(0);
        outbox.acknowledged(&PEER, first.request);
        let due = be_silent(&mut outbox, &mut rng);
        assert!(due.unlisted.is_empty(), "nobody would hear it");
        assert!(!outbox.is_unanswered(&PEER));
    }
}
