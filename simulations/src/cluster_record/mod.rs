//! Measures how the cluster's record spreads, with the production machines for gossip and for the record.

mod world;

use std::fmt;
use std::time::Duration;

use self::world::World;

/// How long traffic at rest is measured, and how long the cluster settles before that.
const REST: Duration = Duration::from_mins(3);
const SETTLING: Duration = Duration::from_secs(70);
/// One partition lasts until both sides take each other for dead. The other ends before anybody is.
const LONG_PARTITION: Duration = Duration::from_mins(1);
const SHORT_PARTITION: Duration = Duration::from_secs(2);

/// What a run has measured. A time is `None` if some host lacked a change for a minute.
#[derive(Debug, Clone, PartialEq)]
pub struct PropagationReport {
    /// The bytes that a host sends each second at rest, for gossip and for the record.
    pub at_rest: [f64; 2],
    /// The time until all hosts have a change.
    pub change: Option<Duration>,
    /// The bytes that a host sends for that.
    pub change_bytes: f64,
    /// The time from the end of a long partition until all hosts have the changes of both sides.
    pub healed: Option<Duration>,
    /// The same for one host that was cut off for a moment.
    pub returned: Option<Duration>,
}

/// Runs `hosts` nodes whose record has `entries` entries.
pub fn run_record(hosts: usize, entries: usize, seed: u64) -> PropagationReport {
    let mut world = World::new(hosts, entries, seed);
    world.run(SETTLING);
    let at_rest = world
        .traffic(|world| world.run(REST))
        .map(|bytes| bytes / REST.as_secs_f64());
    let mut change = None;
    let [_, change_bytes] = world.traffic(|world| {
        world.write(hosts / 2, "block/one");
        change = world.time_until_all_have(&["block/one"]);
        world.run(Duration::from_secs(2));
    });
    let mut part = |cut_off: usize, span, keys: [&str; 2]| {
        world.cut_off(cut_off);
        world.write(0, keys[0]);
        world.write(hosts - 1, keys[1]);
        world.run(span);
        world.cut_off(0);
        world.time_until_all_have(&keys)
    };
    let returned = part(1, SHORT_PARTITION, ["block/alone", "block/others"]);
    let healed = part(
        hosts * 3 / 10,
        LONG_PARTITION,
        ["block/left", "block/right"],
    );
    PropagationReport {
        at_rest,
        change,
        change_bytes,
        healed,
        returned,
    }
}

impl fmt::Display for PropagationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |time: Option<Duration>| {
            time.map_or_else(
                || "never".to_owned(),
                |time| format!("{:.1} s", time.as_secs_f64()),
            )
        };
        let [gossip, record] = self.at_rest;
        writeln!(
            f,
            "at rest: gossip {gossip:.0} B/s a host, the record {record:.1} B/s, {:.1} % more",
            100.0 * record / gossip
        )?;
        writeln!(
            f,
            "a change: {}, {:.0} bytes a host",
            time(self.change),
            self.change_bytes
        )?;
        writeln!(
            f,
            "after one host was cut off for {SHORT_PARTITION:?}: {}",
            time(self.returned)
        )?;
        write!(
            f,
            "after three tenths were cut off for {LONG_PARTITION:?}: {}",
            time(self.healed)
        )
    }
}
