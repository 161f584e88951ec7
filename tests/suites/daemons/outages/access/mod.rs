//! The checker of access to hubs: an answer counts for its own file and credential, and the latest answer wins.
//!
//! A seed makes the [`story`] of one repository, whose files have their own readers. Two hosts [`play`] it, and the
//! [`ledger`] judges each call by the hub's log. Ten consecutive seeds share a cluster, with its restarts and
//! outages. A seed fixes the steps, but not their timing.
//!
//! The hub speaks Hugging Face's protocol, and each repository has one commit. No host is killed or cut off.
//!
//! With `DFNODE_FULL=1` the test plays 20 histories, and 10 without the variable.
//!
//! | variable | effect |
//! |---|---|
//! | `DFNODE_ACCESS_SEED=7` | only this history, or the first of several |
//! | `DFNODE_ACCESS_HISTORIES=50` | the number of histories |
//! | `DFNODE_ACCESS_CLUSTERS=3` | the number of clusters that run side by side |
//! | `DFNODE_ACCESS_PROGRAM=PROGRAM` | another dfnode binary, by its absolute path; its clocks do not leap |

mod costs;
mod ledger;
mod play;
mod refusals;
mod rivals;
mod story;
mod world;

use std::{env, thread};

use dfnode_testkit::skip::postpone_until_alone;
use dfnode_tests::sizes::rounds;
use parking_lot::Mutex;

use self::ledger::Tally;
use self::play::Player;
use self::story::Round;
use self::world::World;

const HISTORIES_PER_CLUSTER: u64 = 10;

fn variable(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

fn side_by_side<'a>(players: &mut [Player<'a>], act: impl Fn(&mut Player<'a>) + Sync) {
    let act = &act;
    thread::scope(|scope| {
        for player in players {
            scope.spawn(move || act(player));
        }
    });
}

/// Plays the histories of one cluster. Returns what each has shown, or the report of its violations.
fn check(seeds: &[u64]) -> Vec<Result<Tally, String>> {
    let world = World::start();
    let mut players: Vec<_> = seeds.iter().map(|it| Player::new(&world, *it)).collect();
    for round in Round::all(seeds[0] / HISTORIES_PER_CLUSTER) {
        side_by_side(&mut players, Player::use_hub);
        let repositories: Vec<_> = players.iter().map(Player::repository).collect();
        world.wait_until_quiet(&repositories);
        let round = world.begin_outage(round);
        side_by_side(&mut players, |it| it.probe(round));
        world.cluster.source.hub.switch_on();
    }
    players.into_iter().map(Player::outcome).collect()
}

#[test]
#[expect(clippy::print_stderr, reason = "a long run shows its progress")]
fn an_answer_counts_for_its_own_file() {
    // A note has only so long to reach the other host.
    postpone_until_alone();
    let first = variable("DFNODE_ACCESS_SEED");
    let usual = rounds(10, 20);
    let count = variable("DFNODE_ACCESS_HISTORIES").unwrap_or_else(|| first.map_or(usual, |_| 1));
    let first = first.unwrap_or(0);
    let seeds: Vec<_> = (first..first + count).collect();
    let groups = Mutex::new(seeds.chunk_by(|_, next| !next.is_multiple_of(HISTORIES_PER_CLUSTER)));
    let next_group = || groups.lock().next();
    let (total, failed) = (Mutex::new(Tally::new()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..variable("DFNODE_ACCESS_CLUSTERS").unwrap_or(3) {
            scope.spawn(|| {
                while let Some(group) = next_group() {
                    for (seed, outcome) in group.iter().zip(check(group)) {
                        let tally = outcome.unwrap_or_else(|report| {
                            eprintln!("{report}");
                            failed.lock().push(*seed);
                            Tally::new()
                        });
                        for (duty, files) in tally {
                            *total.lock().entry(duty).or_default() += files;
                        }
                    }
                    eprintln!("files that were judged so far: {:?}", *total.lock());
                }
            });
        }
    });
    let failed = failed.into_inner();
    assert!(
        failed.is_empty(),
        "{} of {count} histories have violations: {failed:?}",
        failed.len()
    );
    assert!(
        count < usual || total.lock().len() == ledger::DUTIES,
        "some duty never arose"
    );
}
