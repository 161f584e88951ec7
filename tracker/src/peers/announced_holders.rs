//! What members have told of their downloads by gossip.
//!
//! A coordinator adds the holders of complete files to the peers that it names, and a download takes its
//! first sources from all who have told of it (`task/gossip_hints.rs`).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dfnode_gossip::{Event, EventKind, PeerId};

use crate::file::ids::{TaskId, VersionId};
use crate::file::meta::Meta;
use crate::peers::membership::MemberView;
use crate::peers::preferred::distance;
use crate::protocol::gossip_events::{FileLengthEvent, Progress};

/// Maximum number of tasks whose events are recorded. At the limit, a new task replaces a random one.
const MAX_HOLDER_TASKS: usize = 16_384;
/// Maximum number of events recorded per task.
const MAX_CLAIMS: usize = 32;

/// One standing event. Each can be withdrawn by itself.
#[derive(Debug, Clone, Copy)]
struct HolderAnnouncement {
    origin: PeerId,
    kind: EventKind,
    version: VersionId,
    quarters: u8,
    /// The length that the first reader has signed.
    bytes: Option<u64>,
}

impl HolderAnnouncement {
    fn of(event: &Event) -> Option<Self> {
        let (version, quarters, bytes) = if event.kind == EventKind::Length {
            FileLengthEvent::decode(&event.body).map(|it| (it.version, 0, Some(it.bytes)))
        } else {
            Progress::decode(&event.body).map(|it| (it.version, it.quarters, None))
        }?;
        Some(Self {
            origin: event.origin,
            kind: event.kind,
            version,
            quarters,
            bytes,
        })
    }
}

/// The claims on all tasks that anybody announces.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedHolders {
    by_task: BTreeMap<TaskId, Vec<HolderAnnouncement>>,
}

impl AnnouncedHolders {
    /// The number of tasks that some peer has told of.
    pub(crate) fn tasks(&self) -> usize {
        self.by_task.len()
    }

    /// The claims of current members. Those of other peers are kept as long as gossip keeps them: a peer declared dead
    /// may return, and gossip does not redeliver its events.
    fn claims<'a>(
        &'a self,
        task: &TaskId,
        view: &'a MemberView,
    ) -> impl Iterator<Item = &'a HolderAnnouncement> + use<'a> {
        let claims = self.by_task.get(task).into_iter().flatten();
        claims.filter(|claim| view.contains(&claim.origin))
    }

    /// The members that hold all of a task.
    pub(crate) fn of(
        &self,
        task: &TaskId,
        view: &MemberView,
    ) -> impl Iterator<Item = PeerId> + use<> {
        let complete = self
            .claims(task, view)
            .filter(|it| it.quarters == Progress::COMPLETE);
        let mut holders: Vec<PeerId> = complete.map(|claim| claim.origin).collect();
        holders.sort_unstable();
        holders.dedup();
        holders.into_iter()
    }

    /// The members that hold or fetch a task, or only `version` of it, those with the most blocks first. A member may be
    /// repeated. Other zones are left to the gateways.
    pub(crate) fn sources(
        &self,
        task: &TaskId,
        version: Option<VersionId>,
        view: &MemberView,
    ) -> Vec<PeerId> {
        let is_useful = |claim: &&HolderAnnouncement| {
            version.is_none_or(|it| it == claim.version) && !view.is_far(&claim.origin)
        };
        let mut claims: Vec<&HolderAnnouncement> =
            self.claims(task, view).filter(is_useful).collect();
        claims.sort_unstable_by_key(|it| (Reverse(it.quarters), distance(&view.me(), &it.origin)));
        claims.into_iter().map(|claim| claim.origin).collect()
    }

    /// Whether a first reader has told another length for the version.
    pub(crate) fn contradicts(&self, task: &TaskId, meta: &Meta) -> bool {
        let mut claims = self.by_task.get(task).into_iter().flatten();
        claims.any(|it| {
            it.version == meta.version && it.bytes.is_some() && it.bytes != meta.layout.length()
        })
    }

    /// Records an event, which replaces its origin's last one of that kind.
    pub(crate) fn hear(&mut self, event: &Event, view: &MemberView) {
        let task = TaskId::from_bytes(*event.subject.as_bytes());
        self.remove(&task, &event.origin, event.kind);
        let Some(claim) = HolderAnnouncement::of(event) else {
            return;
        };
        if self.by_task.len() >= MAX_HOLDER_TASKS && !self.by_task.contains_key(&task) {
            // Ids are hashes, so the next one is as good as a random one.
            let mut following = self.by_task.range(task..).chain(&self.by_task);
            if let Some(other) = following.next().map(|(other, _)| *other) {
                self.by_task.remove(&other);
            }
        }
        let claims = self.by_task.entry(task).or_default();
        if claims.len() >= MAX_CLAIMS {
            claims.retain(|claim| view.contains(&claim.origin));
        }
        if claims.len() < MAX_CLAIMS {
            claims.push(claim);
        }
    }

    /// Withdraws the claim that `origin` made in an event of `kind`.
    pub(crate) fn remove(&mut self, task: &TaskId, origin: &PeerId, kind: EventKind) {
        let Some(claims) = self.by_task.get_mut(task) else {
            return;
        };
        claims.retain(|claim| (claim.origin, claim.kind) != (*origin, kind));
        if claims.is_empty() {
            self.by_task.remove(task);
        }
    }

    /// Forgets all holders of a file that was removed from the cluster.
    pub(crate) fn forget_task(&mut self, task: &TaskId) {
        self.by_task.remove(task);
    }
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::{Labels, Member, Subject, Zone};

    use super::*;

    const TASK: TaskId = TaskId::from_bytes([1; 32]);

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes([number; 32])
    }

    /// A view with the given members.
    fn view(numbers: impl IntoIterator<Item = u8>) -> MemberView {
        let mut view = MemberView::new(peer(0), false, Zone::default());
        for number in numbers {
            view.up(&Member {
                peer: peer(number),
                addrs: Vec::new(),
                generation: 1,
                labels: Labels::default(),
            });
        }
        view
    }

    fn complete(origin: u8, kind: EventKind) -> Event {
        let progress = Progress {
            version: VersionId::from_bytes([2; 32]),
            quarters: Progress::COMPLETE,
        };
        Event {
            origin: peer(origin),
            subject: Subject::from_bytes(*TASK.as_bytes()),
            kind,
            clock: 1,
            body: progress.encode(),
        }
    }

    #[test]
    fn a_holder_counts_while_any_claim_remains() {
        let (mut all, view) = (AnnouncedHolders::default(), view(0..9));
        all.hear(&complete(1, EventKind::Progress), &view);
        all.hear(&complete(1, EventKind::Recover), &view);
        all.remove(&TASK, &peer(1), EventKind::Progress);
        all.remove(&TASK, &peer(1), EventKind::Length);
        assert!(all.of(&TASK, &view).eq([peer(1)]));
        all.remove(&TASK, &peer(1), EventKind::Recover);
        assert_eq!(
            all.tasks(),
            0,
            "nothing is left of a task that nobody holds"
        );
    }

    #[test]
    fn a_full_table_takes_new_tasks() {
        let (mut all, view) = (AnnouncedHolders::default(), view(0..9));
        let mut event = complete(1, EventKind::Progress);
        for number in 0..MAX_HOLDER_TASKS + 9 {
            let id = *blake3::hash(&number.to_le_bytes()).as_bytes();
            event.subject = Subject::from_bytes(id);
            all.hear(&event, &view);
            assert_eq!(all.of(&TaskId::from_bytes(id), &view).count(), 1);
        }
        assert_eq!(all.tasks(), MAX_HOLDER_TASKS);
    }

    #[test]
    fn a_returning_holder_is_listed_again() {
        let (mut all, before) = (AnnouncedHolders::default(), view(0..9));
        all.hear(&complete(1, EventKind::Progress), &before);
        let without = view(2..9);
        assert_eq!(all.of(&TASK, &without).count(), 0);
        assert!(all.of(&TASK, &before).eq([peer(1)]));
    }

    #[test]
    fn departed_holders_are_evicted_for_new_ones() {
        let mut all = AnnouncedHolders::default();
        for number in 1..100 {
            all.hear(&complete(number, EventKind::Progress), &view(1..100));
        }
        let later = view(100..110);
        for number in 100..110 {
            all.hear(&complete(number, EventKind::Progress), &later);
        }
        assert_eq!(all.of(&TASK, &later).count(), 10);
        assert!(all.by_task[&TASK].len() <= MAX_CLAIMS);
    }
}
