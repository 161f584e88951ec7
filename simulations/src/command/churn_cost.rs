//! `join`: times one tracker with many cached files while members come and go.

use std::time::Duration;

use anyhow::Context as _;
use dfnode_gossip::{Labels, Member, Now, PeerId};
use dfnode_tracker::{
    BlockSet, Config, LocalTracker, MemberChange, Message, Meta, Output, SourceHead, TaskId,
    Validators,
};

use super::progress;

/// How many joins and departures are timed. With their pauses they fit between two periodic rounds.
const CHANGES: u32 = 9;
/// Within this time a node has handled a change, and has forgotten it.
const SETTLED: Duration = Duration::from_secs(12);
const PERIOD: Duration = Duration::from_mins(5);

/// Measure the processor time that a join and a departure cost a node with many cached files.
#[derive(clap::Args)]
pub(crate) struct JoinArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(10..))]
    nodes: u32,
    /// Number of files in the node's cache.
    #[arg(long, default_value_t = 100_000)]
    files: u32,
}

/// The real time that a tracker has taken.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct ElapsedTime {
    total: Duration,
    /// The longest time for which the event loop could do nothing else.
    longest_turn: Duration,
    inventories: usize,
}

/// A node whose members acknowledge every inventory at once.
struct Holder {
    tracker: LocalTracker,
    now: Now,
    cost: ElapsedTime,
}

impl JoinArgs {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let mut holder = Holder {
            tracker: LocalTracker::new(&Config::default(), peer(0), 1),
            now: Now::from_micros(1_000_000),
            cost: ElapsedTime::default(),
        };
        for number in 1..self.nodes {
            holder.tracker.handle_member(holder.now, &up(number));
        }
        let head = SourceHead {
            length: Some(4096),
            validators: Validators {
                etag: Some("\"1\"".to_owned()),
                last_modified: None,
            },
            ranges: true,
            public: true,
            ..SourceHead::default()
        };
        let meta = Meta::of(&head, [1; 32]).context("an invalid file")?;
        for number in 0..self.files {
            let id = TaskId::from_bytes(blake3::derive_key("file", &number.to_le_bytes()));
            let tracker = &mut holder.tracker;
            tracker.restore(holder.now, id, meta.clone(), BlockSet::all(1), Vec::new());
        }
        holder.tracker.set_ready(holder.now);
        show("the start", &holder.pass(SETTLED));
        let (mut joins, mut departures) = (Vec::new(), Vec::new());
        for number in 1..=CHANGES {
            joins.push(holder.change(&up(self.nodes + number)));
            departures.push(holder.change(&MemberChange::Down(peer(number))));
        }
        for (what, mut costs) in [("join", joins), ("departure", departures)] {
            costs.sort();
            show(&format!("median {what}"), &costs[costs.len() / 2]);
            show(&format!("slowest {what}"), &costs[costs.len() - 1]);
        }
        show("five idle minutes", &holder.pass(PERIOD));
        Ok(())
    }
}

impl Holder {
    fn change(&mut self, change: &MemberChange) -> ElapsedTime {
        self.turn(|tracker, now| tracker.handle_member(now, change));
        self.pass(SETTLED)
    }

    /// Returns the cost since the last call.
    fn pass(&mut self, time: Duration) -> ElapsedTime {
        let end = self.now + time;
        while let Some(at) = self.tracker.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.turn(LocalTracker::handle_timeout);
        }
        self.now = end;
        std::mem::take(&mut self.cost)
    }

    fn turn(&mut self, input: impl FnOnce(&mut LocalTracker, Now)) {
        let began = progress::now();
        input(&mut self.tracker, self.now);
        while let Some(output) = self.tracker.poll_output() {
            if let Output::Send {
                to,
                message: Message::Inventory(inventory),
            } = output
            {
                self.cost.inventories += 1;
                let noted = Message::InventoryNoted(inventory.request);
                // An acknowledgement violates no rule.
                let _ = self.tracker.handle_message(self.now, to, noted);
            }
        }
        let took = began.elapsed();
        self.cost.total += took;
        self.cost.longest_turn = self.cost.longest_turn.max(took);
    }
}

fn peer(number: u32) -> PeerId {
    PeerId::from_bytes(blake3::derive_key("peer", &number.to_le_bytes()))
}

fn up(number: u32) -> MemberChange {
    MemberChange::Up(Member {
        peer: peer(number),
        addrs: Vec::new(),
        generation: 1,
        labels: Labels::default(),
    })
}

fn show(what: &str, cost: &ElapsedTime) {
    println!(
        "{what:<18} {:>8.1} ms, at most {:.1} ms at once, {} inventories",
        cost.total.as_secs_f64() * 1e3,
        cost.longest_turn.as_secs_f64() * 1e3,
        cost.inventories,
    );
}
