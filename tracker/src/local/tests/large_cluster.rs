//! What inventories cost one node with many files and members.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Labels, Member, Now, PeerId};

use crate::file::block_set::BlockSet;
use crate::file::ids::{TaskId, TaskPrefix};
use crate::file::meta::{Meta, SourceHead};
use crate::inventory::{SCAN_SCORES, TOLD_COORDINATORS};
use crate::local::{Config, LocalTracker, MemberChange};
use crate::output::Output;
use crate::peers::membership::SCORES;
use crate::protocol::message::Message;

const FILES: usize = 3000;
const MEMBERS: usize = 1000;
/// Within this time a node has handled a change, and has forgotten it.
const SETTLED: Duration = Duration::from_secs(20);

/// The files that coordinators are told of.
type Listing = BTreeSet<(PeerId, TaskPrefix)>;

fn file(number: usize) -> TaskId {
    TaskId::from_bytes(blake3::derive_key("file", &number.to_le_bytes()))
}

fn peer(number: usize) -> PeerId {
    PeerId::from_bytes(blake3::derive_key("peer", &number.to_le_bytes()))
}

/// One node, whose members acknowledge all inventories at once. Every tenth is a leech.
struct Holder {
    tracker: LocalTracker,
    now: Now,
    /// When each inventory was sent, and to whom.
    sent: Vec<(Now, PeerId)>,
    most_scores_per_call: usize,
}

impl Holder {
    fn new() -> Self {
        let mut holder = Self {
            tracker: LocalTracker::new(&Config::default(), peer(0), 1),
            now: Now::from_micros(1_000_000),
            sent: Vec::new(),
            most_scores_per_call: 0,
        };
        (1..MEMBERS).for_each(|number| holder.up(number, 1));
        for id in (0..FILES).map(file) {
            let meta = Meta::of(&SourceHead::of_file(4096), [1; 32]).expect("a small file");
            let tracker = &mut holder.tracker;
            tracker.restore(holder.now, id, meta, BlockSet::all(1), Vec::new());
        }
        holder.tracker.set_ready(holder.now);
        assert_eq!(holder.pass(Duration::from_secs(1)), holder.wanted());
        holder.pass(SETTLED);
        holder
    }

    fn up(&mut self, number: usize, generation: u64) {
        let member = Member {
            peer: peer(number),
            addrs: Vec::new(),
            generation,
            labels: Labels {
                leech: number % 10 == 9,
                ..Labels::default()
            },
        };
        self.tracker
            .handle_member(self.now, &MemberChange::Up(member));
    }

    fn down(&mut self, number: usize) {
        self.tracker
            .handle_member(self.now, &MemberChange::Down(peer(number)));
    }

    /// Returns what the node lists meanwhile.
    fn pass(&mut self, time: Duration) -> Listing {
        let (end, mut listed) = (self.now + time, Listing::new());
        while let Some(at) = self.tracker.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            let before = SCORES.get();
            self.tracker.handle_timeout(self.now);
            self.most_scores_per_call = self.most_scores_per_call.max(SCORES.get() - before);
            while let Some(output) = self.tracker.poll_output() {
                if let Output::Send {
                    to,
                    message: Message::Inventory(inventory),
                } = output
                {
                    listed.extend(inventory.files.iter().map(|file| (to, *file)));
                    self.sent.push((self.now, to));
                    self.tracker.outbox.acknowledged(&to, inventory.request);
                }
            }
        }
        self.now = end;
        listed
    }

    /// What the coordinators must know, by a full ranking.
    fn wanted(&self) -> Listing {
        let view = &self.tracker.view;
        let files = (0..FILES).map(file);
        let files = files.filter(|id| self.tracker.tasks.contains(id));
        let told = files.flat_map(|id| {
            let ranks = view.ranked(&id, TOLD_COORDINATORS, |_| false);
            ranks.into_iter().map(move |rank| (rank, id.prefix()))
        });
        told.filter(|(rank, _)| *rank != view.me()).collect()
    }
}

#[test]
fn a_change_takes_few_scores_per_file() {
    let mut holder = Holder::new();
    let changes: [fn(&mut Holder); 3] = [|it| it.up(MEMBERS, 1), |it| it.up(1, 2), |it| it.down(2)];
    for change in changes {
        let before = SCORES.get();
        change(&mut holder);
        assert!(!holder.pass(SETTLED).is_empty());
        let per_file = (SCORES.get() - before) / FILES;
        assert!(per_file <= 25, "{per_file} scores");
    }
}

#[test]
fn no_call_ranks_many_files() {
    let most = Holder::new().most_scores_per_call;
    assert!(most <= SCAN_SCORES + 2 * MEMBERS, "{most} scores");
}

#[test]
fn every_new_rank_gets_its_files() {
    let mut holder = Holder::new();
    for (first, count) in [(1, 1), (10, 20), (100, 600)] {
        let mut known = holder.wanted();
        for number in first..first + count {
            holder.up(MEMBERS + number, 1);
            if number % 2 == 0 {
                holder.down(number);
            } else {
                holder.up(number, 2);
                known.retain(|(rank, _)| *rank != peer(number));
            }
        }
        let (listed, wanted) = (holder.pass(SETTLED), holder.wanted());
        assert!(listed.is_subset(&wanted));
        assert!(wanted.difference(&known).all(|it| listed.contains(it)));
    }
}

#[test]
fn a_periodic_round_reaches_few_members_at_once() {
    let mut holder = Holder::new();
    holder.sent.clear();
    assert_eq!(holder.pass(Duration::from_mins(9)), holder.wanted());
    let within_30_s = |(from, _): &(Now, PeerId)| {
        let span = *from..*from + Duration::from_secs(30);
        let sent = holder.sent.iter().filter(|(at, _)| span.contains(at));
        sent.map(|(_, to)| to).collect::<BTreeSet<_>>().len()
    };
    let most = holder.sent.iter().map(within_30_s).max();
    assert!(most <= Some(150), "{most:?} members");
}

#[test]
fn changes_do_not_wait_for_their_wave() {
    let mut holder = Holder::new();
    let known = holder.wanted();
    // The periodic round begins before the one for these changes would.
    holder.pass(Duration::from_millis(278_900));
    for number in 1..20 {
        holder.up(MEMBERS + number, 1);
        holder.down(number);
    }
    let listed = holder.pass(Duration::from_secs(1));
    let wanted = holder.wanted();
    assert!(wanted.difference(&known).all(|it| listed.contains(it)));

    (20..100).for_each(|number| holder.down(number));
    (0..100).for_each(|number| holder.tracker.forget(holder.now, &file(number)));
    let later = holder.pass(Duration::from_mins(4));
    assert!(later.is_subset(&holder.wanted()), "nothing is outdated");
}
