//! The checker of histories for holds: what dfnode has promised to keep, it keeps.
//!
//! A seed makes a [`story`], which is [played](play) on a cluster of its own with the commands of users. The
//! [`ledger`] notes what those have acknowledged, and the [`judge`] compares the healed cluster with it.
//!
//! With `DFNODE_FULL=1` the test plays 40 histories, and 12 without the variable. Each has three or four daemons of
//! the cluster in one process. Users share, move names, pin, unpin, edit, delete and download, and an operator changes
//! the size of the caches. Trainers publish with `--keep`, with too little room, and while a replica is away. Meanwhile
//! hosts are killed, cut off, restored from old folders and filled up, and get wrong clocks and damaged records. Then
//! all faults end, and `suites/daemons/holds/judge.rs` applies the four rules in its first lines. It knows only what
//! the commands have printed, and which versions the logs say have made room.
//!
//! A violation prints its seed, and names a folder with the history and the hosts' logs. The seed fixes the steps, but
//! neither their timing nor the hosts that are chosen for a copy. All commands run as one user and one after another,
//! the files are small, and only one clock is wrong at a time.
//!
//! | variable | effect |
//! |---|---|
//! | `DFNODE_HOLDS_SEED=7` | only this history, or the first of several |
//! | `DFNODE_HOLDS_HISTORIES=50` | the number of histories |
//! | `DFNODE_HOLDS_AT_ONCE=20` | the number that run side by side |

mod judge;
mod ledger;
mod play;
mod story;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{env, thread};

use dfnode_tests::sizes::rounds;
use parking_lot::Mutex;

use self::ledger::Subject;
use self::play::Player;
use self::story::{LONG_SEEDS, QUICK_SEEDS, Story};
use self::world::World;

fn variable(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Plays and judges one history. Returns what was due, or the report of a violation.
fn check(seed: u64) -> Result<Vec<Subject>, String> {
    let story = Story::new(seed);
    let world = World::new(story.hosts);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let ledger = Player::play(&world, &story)?;
        judge::judge(&world, &ledger)
    }));
    let outcome = outcome.unwrap_or_else(|_| Err("a daemon has failed".to_owned()));
    outcome.map_err(|violation| {
        let folder = world.keep_evidence(seed);
        format!(
            "DFNODE_HOLDS_SEED={seed}: {violation}\n  the history and the logs are in {}",
            folder.display()
        )
    })
}

#[test]
#[expect(clippy::print_stderr, reason = "a long run shows its progress")]
fn whatever_was_promised_is_kept() {
    let first = variable("DFNODE_HOLDS_SEED");
    let usual = rounds(QUICK_SEEDS, LONG_SEEDS);
    let count = variable("DFNODE_HOLDS_HISTORIES").unwrap_or_else(|| first.map_or(usual, |_| 1));
    let first = first.unwrap_or(1);
    let (seeds, outcomes) = (Mutex::new(first..first + count), Mutex::new(Vec::new()));
    let next_seed = || seeds.lock().next();
    thread::scope(|scope| {
        for _ in 0..variable("DFNODE_HOLDS_AT_ONCE").unwrap_or(20) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let began = tokio::time::Instant::now();
                    let outcome = check(seed);
                    match &outcome {
                        Ok(due) => eprintln!("{seed}: {} kept, {:.0?}", due.len(), began.elapsed()),
                        Err(report) => eprintln!("{report}"),
                    }
                    outcomes.lock().push(outcome);
                }
            });
        }
    });
    let outcomes = outcomes.into_inner();
    let kept = || outcomes.iter().flatten().flatten();
    let due = kept().count();
    let has_pin = kept().any(|it| matches!(it, Subject::Pin(_)));
    let has_replica = kept().any(|it| matches!(it, Subject::Share(share) if share.replicas > 0));
    let violations = outcomes.iter().filter(|it| it.is_err()).count();
    eprintln!("{count} histories, {due} promises kept, {violations} violations");
    assert_eq!(violations, 0);
    assert!(
        count < QUICK_SEEDS || (due as u64 >= count && has_pin && has_replica),
        "too little was acknowledged to judge"
    );
}
