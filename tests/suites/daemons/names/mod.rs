//! The checker of histories for names: which version a tag, a branch or a folder means.
//!
//! A seed makes a [`story`], which is [played](play) on a cluster of its own with the commands and clients of users.
//! The [`ledger`] notes what those have acknowledged, and the [`judge`] compares each outage with it.
//!
//! With `DFNODE_FULL=1` the test plays 20 histories, and 10 without the variable. Each has one tag, branch or folder,
//! and three daemons of the cluster in one process. The name moves and rolls back. Users load all of it or a part, with
//! `get` or through the proxy. Operators pin, filter, pin again, preheat, unpin and remove, and some pins fail halfway.
//! Hosts restart, are killed or cut off, and get wrong clocks. Twice the source fails, and every host is asked for the
//! name. `suites/daemons/names/judge.rs` applies the rules in its first lines to the bytes that the callers got.
//!
//! A second test plays 8 such histories, or one, with a folder of 200 small files, which `get` fetches in packs. New
//! hosts also take the place of old ones there.
//!
//! A violation prints its seed and its steps, and names a folder with the commands and the hosts' logs. The seed fixes
//! the steps, but not their timing. All content is public, the name never moves during a download, only one host is
//! away at a time, and that host makes no jobs.
//!
//! | variable | effect |
//! |---|---|
//! | `DFNODE_NAMES_SEED=7` | only this history, or the first of several |
//! | `DFNODE_NAMES_HISTORIES=50` | the number of histories |
//! | `DFNODE_NAMES_AT_ONCE=20` | the number that run side by side |
//! | `DFNODE_NAMES_PROGRAM=PROGRAM` | another dfnode binary, by its absolute path; its clocks stay right, and a cut stops it |

mod content;
mod judge;
mod ledger;
mod play;
mod story;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{env, thread};

use dfnode_tests::sizes::rounds;
use parking_lot::Mutex;

use self::play::Player;
use self::story::Story;
use self::world::World;

const QUICK_HISTORIES: u64 = 10;

fn variable(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Plays and judges one history. Returns the number of answers that were due, or the report of a violation.
fn check(seed: u64, has_packs: bool) -> Result<usize, String> {
    let story = Story::new(seed, has_packs);
    let world = World::new(&story);
    let outcome = catch_unwind(AssertUnwindSafe(|| Player::play(&world, &story)));
    let outcome = outcome.unwrap_or_else(|_| Err("a daemon has failed".to_owned()));
    outcome.map_err(|violation| {
        let evidence = world.keep_evidence(seed);
        format!(
            "DFNODE_NAMES_SEED={seed}, a {:?}: {violation}\n{evidence}",
            story.kind
        )
    })
}

#[test]
fn a_name_means_one_whole_version() {
    check_all(rounds(QUICK_HISTORIES, 20), 10, false);
}

#[test]
fn a_packed_folder_means_one_whole_version() {
    check_all(rounds(1, 4), 4, true);
}

#[expect(clippy::print_stderr, reason = "a long run shows its progress")]
fn check_all(usual: u64, at_once: u64, has_packs: bool) {
    let first = variable("DFNODE_NAMES_SEED");
    let count = variable("DFNODE_NAMES_HISTORIES").unwrap_or_else(|| first.map_or(usual, |_| 1));
    let first = first.unwrap_or(1);
    let seeds = Mutex::new(first..first + count);
    let outcomes = Mutex::new(Vec::new());
    let next_seed = || seeds.lock().next();
    thread::scope(|scope| {
        for _ in 0..variable("DFNODE_NAMES_AT_ONCE").unwrap_or(at_once) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let began = tokio::time::Instant::now();
                    let outcome = check(seed, has_packs);
                    match &outcome {
                        Ok(due) => {
                            eprintln!("{seed}: {due} answers were due, {:.0?}", began.elapsed());
                        }
                        Err(report) => eprintln!("{report}"),
                    }
                    outcomes.lock().push(outcome);
                }
            });
        }
    });
    let outcomes = outcomes.into_inner();
    let due: usize = outcomes.iter().flatten().sum();
    let violations = outcomes.iter().filter(|it| it.is_err()).count();
    eprintln!("{count} histories, {due} answers were due, {violations} violations");
    assert_eq!(violations, 0);
    assert!(
        count < QUICK_HISTORIES || due as u64 >= 4 * count,
        "too little was promised to judge"
    );
}
