//! Compares dfnode with the plain client, when sources, links and peers are slow.
//!
//! A seed gives a [`story`]. Whole daemons [`play`] it on a simulated [`clock`], and a [`judge`] compares them with the
//! plain [`clients`].
//!
//! With `DFNODE_FULL=1` the test plays 300 stories, and about 100 without the variable. Each costs a third of a
//! second of processor time, and none needs root. A story delays names, connections, handshakes, heads, bodies or
//! tokens by up to 25 s, interrupts the source for up to two minutes, or has a limit or a slow peer. A model of curl,
//! containerd, docker or `hf` plays it alone, in a time T. Then `get`, a pin, or that client through the proxy must get
//! the same version within 2 T + 10 s.
//!
//! A third as many further stories, from seed 1,000,000 on, have a server of some [`strictness`] instead: a limit on
//! connections, a quota that renews, or a cold cache. Their files have up to 34 MB, so that reads widen.
//!
//! Up to three whole daemons share one thread. Their clock jumps to the next timer when all sockets and threads are
//! quiet. The kernel's timers are not simulated: TCP keepalive never fires, and the clock does not wait for bytes that
//! the kernel holds back. Other files have at most 5 MB, and the rates are low to match. `get` and `pin` are requests on the
//! control socket, without the commands' own code.
//!
//! A violation prints its seed, its story and the command that replays it. The seed does not fix the nodes' own random
//! choices, so a story with several hosts may need several replays.
//!
//! | variable | effect |
//! |---|---|
//! | `DFNODE_PATIENCE_SEED=7` | only this story, or the first of several |
//! | `DFNODE_PATIENCE_RUNS=500` | the number of stories |
//! | `DFNODE_PATIENCE_AT_ONCE=8` | the number of processes that play them; default 2 |
//! | `DFNODE_E2E_LOG=info` | every request, fault and line of the nodes' logs, with its simulated time |
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "test code, which reads the machine's clock and shows what it sees"
)]

mod agent;
mod clients;
mod clock;
mod content;
mod costs;
mod host;
mod judge;
mod network;
mod play;
mod server;
mod sources;
mod story;
mod strictness;
mod world;

use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fmt};

use dfnode_base::ambient::Clock;
use dfnode_testkit::sizes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::runtime::Builder;
use tokio::time::timeout;
use tracing_subscriber::fmt::format::Writer;

use crate::play::{Verdict, play};
use crate::story::{FIRST_STRICT_SEED, Story};

/// Makes this program a player, which reads seeds and writes verdicts. The clock needs a process to itself.
const PLAYER: &str = "DFNODE_PATIENCE_PLAYER";
const LOG: &str = "DFNODE_E2E_LOG";
const VERDICT: &str = "verdict: ";
/// The real time for one story. It ends a task that spins, and so stops the simulated clock.
const STORY_TIMEOUT: Duration = Duration::from_mins(3);
/// Stories of kinds that the first hundred lack.
const RARE_STORIES: &[u64] = &[
    111,  // A hub is slow to resolve a branch.
    118,  // A server moves.
    145,  // A file is pinned while its source is down.
    146,  // A small file has a slow reader.
    246,  // A look-up turns slow while a connection is pooled.
    297,  // A hub is late with a file that nobody has.
    334,  // A connection takes longer than `hf` waits.
    436,  // A pin needs several slow connections.
    454,  // A token expires between the check of a layer and its read.
    833,  // As 334.
    1121, // A pin meets a slow token server.
    1508, // A registry is slow to grant a pin's layer.
    2265, // A pin outlasts several tokens.
    2910, // `hf` resumes at a slow hub.
];

#[test]
fn dfnode_keeps_up_with_the_plain_client() {
    if env::var_os(PLAYER).is_some() {
        return play_seeds();
    }
    let first = number("DFNODE_PATIENCE_SEED");
    let runs = number("DFNODE_PATIENCE_RUNS").unwrap_or_else(|| match first {
        Some(_) => 1,
        None => sizes::rounds(100, 300),
    });
    let start = first.unwrap_or(1);
    let mut seeds: BTreeSet<_> = (start..start + runs).collect();
    if first.is_none() {
        seeds.extend(RARE_STORIES);
        seeds.extend((FIRST_STRICT_SEED..).take(usize::try_from(runs / 3).unwrap()));
    }
    let runs = seeds.len();
    let seeds = Mutex::new(seeds);
    let players = (0..number("DFNODE_PATIENCE_AT_ONCE").unwrap_or(2)).map(|_| run_player(&seeds));
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let verdicts: Vec<_> = runtime
        .block_on(join_all(players))
        .into_iter()
        .flatten()
        .collect();
    let compared = verdicts.iter().filter(|it| it.plain_succeeds).count();
    let violations = verdicts.iter().filter(|it| it.violation.is_some()).count();
    eprintln!("{runs} stories; the plain client succeeds in {compared}; {violations} violations");
    assert_eq!(violations, 0);
    assert!(
        runs < 100 || compared > verdicts.len() * 2 / 3,
        "too few stories compare anything"
    );
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// The command that runs `test` as a player.
fn player(test: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--nocapture", "--exact", test])
        .env_clear()
        .envs(env::vars_os().filter(|(name, _)| name == LOG || name == "TMPDIR"))
        .env(PLAYER, "1")
        .env("RUST_MIN_STACK", "16000000")
        .env("SSL_CERT_FILE", "/dev/null")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .kill_on_drop(true);
    command
}

/// Starts a player, and gives it seeds until none is left.
async fn run_player(seeds: &Mutex<BTreeSet<u64>>) -> Vec<Verdict> {
    let mut player = player("dfnode_keeps_up_with_the_plain_client")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = player.stdin.take().unwrap();
    let mut lines = BufReader::new(player.stdout.take().unwrap()).lines();
    let mut verdicts = Vec::new();
    loop {
        let Some(seed) = seeds.lock().pop_first() else {
            drop(input);
            assert!(player.wait().await.unwrap().success());
            return verdicts;
        };
        input
            .write_all(format!("{seed}\n").as_bytes())
            .await
            .unwrap();
        let verdict: Verdict = loop {
            let Ok(Ok(Some(line))) = timeout(STORY_TIMEOUT, lines.next_line()).await else {
                panic!("{}", report(seed, "the player has crashed or hangs"));
            };
            if let Some((_, verdict)) = line.split_once(VERDICT) {
                break serde_json::from_str(verdict).unwrap();
            }
        };
        if let Some(violation) = &verdict.violation {
            eprintln!("{}", report(seed, violation));
        }
        verdicts.push(verdict);
    }
}

fn report(seed: u64, violation: &str) -> String {
    let replay = format!(
        "DFNODE_PATIENCE_SEED={seed} {LOG}=info cargo test --workspace --test patience -- --nocapture"
    );
    format!(
        "seed {seed}: {violation}\n  {:?}\n  replay: {replay}",
        Story::of(seed)
    )
}

fn play_seeds() {
    // This fixes the clock's origin, which must not lie in the future of a later story.
    Clock::now();
    if let Ok(filter) = env::var(LOG) {
        let time: fn(&mut Writer<'_>) -> fmt::Result = |line| {
            write!(
                line,
                "{:8.3}",
                Duration::from_micros(Clock::now().as_micros()).as_secs_f64()
            )
        };
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_timer(time)
            .with_writer(io::stderr)
            .init();
    }
    for seed in io::stdin().lines() {
        let verdict = play(&Story::of(seed.unwrap().parse().unwrap()));
        println!("{VERDICT}{}", serde_json::to_string(&verdict).unwrap());
    }
}
