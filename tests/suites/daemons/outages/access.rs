//! The checker of access: who gets the pin of a gated or private model while its hub is down.
//!
//! A seed makes a history on three hosts, with one pin that keeps access for an hour and one that does not. The hub
//! changes the token that it accepts, callers with three tokens or none use it, the hub refuses them in any of the
//! [`WAYS`], hosts restart, time passes, and the pin ends and is made again.
//! In each outage every caller asks one host for both models. A caller must get the first if the [`Ledger`] says so,
//! and otherwise neither a byte nor a name.
//!
//! The test plays one history, or 40 with `DFNODE_FULL=1`. `DFNODE_ACCESS_SEED=7` plays only that one.

use std::collections::BTreeMap;

use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;
use dfnode_tracker::Rng;

use super::commit;
use super::kept::{Files, expect_nothing, load, run};
use crate::fixture::Cluster;

const TOKENS: [&str; 3] = ["first", "second", "stranger"];
const OTHER: &str = "team/other";
const KEPT_MINUTES: i64 = 60;
const STEPS: usize = 24;
/// The ways to ask the hub for `team/NAME`: commands, and requests to the proxy. `UPPER` is the name in capitals.
const WAYS: [&str; 15] = [
    "get hf://TEAM/UPPER/config.json -o -",
    "get hf://former/NAME/config.json -o -",
    "get hf://team/NAME/config.json -o - --source-only",
    "get http://hub.test/team/NAME/resolve/main/config.json -o - -H",
    "get http://HUB.test.:80/%74eam/UPPER/resolve/main/config.json -o - -H",
    "get http://hub.test/former/NAME/resolve/main/config.json -o - -H",
    "preheat hf://Team/NAME/config.json --wait",
    "preheat http://hub.test/team/NAME/resolve/main/config.json --wait -H",
    "GET /hf/Team/UPPER/resolve/main/config.json",
    "GET /hf/%74eam/NAME/resolve/main/config.json",
    "GET /hf/team/NAME/resolve/main/config.json?other=1",
    "GET /hf/NAME/resolve/main/config.json",
    "GET http://hub.test/team%2FNAME/resolve/main/config.json",
    "POST /hf/team/NAME/resolve/main/config.json",
    // A revoked token is refused everywhere.
    "GET /hf/team/other/resolve/main/config.json?other=1",
];

/// What the hub has last said to each token that it has accepted.
#[derive(Default)]
struct Ledger {
    minute: i64,
    /// The minutes of the last acceptance, and of one that a host has certainly noted and not seen refused.
    accepted: BTreeMap<&'static str, (i64, Option<i64>)>,
}

impl Ledger {
    /// Whether the token must get the pin or must not. `None` if both are right.
    fn admits(&self, token: &str) -> Option<bool> {
        let is_current = |at: i64| self.minute - at < KEPT_MINUTES;
        match self.accepted.get(token) {
            Some(&(last, noted)) if is_current(last) => {
                noted.is_some_and(is_current).then_some(true)
            }
            Some(_) | None => Some(false),
        }
    }
}

struct History {
    cluster: Cluster,
    model: &'static str,
    files: Files,
    /// The token that the hub accepts.
    valid: &'static str,
    ledger: Ledger,
}

impl History {
    /// Pins both models with the first token.
    fn begin(model: &'static str) -> Self {
        let cluster = Cluster::start(&["drain-timeout = '0s'"; 3]);
        let (_, files) = commit(&cluster, model, 1);
        commit(&cluster, OTHER, 2);
        let mut history = Self {
            cluster,
            model,
            files,
            valid: "",
            ledger: Ledger::default(),
        };
        history.grant(TOKENS[0]);
        let other = ["pin", "hf://team/other", "--hosts=all", "--wait"];
        run(&history.cluster.nodes[0], TOKENS[0], &other).expect_success("pin");
        history.pin();
        history
    }

    fn pin(&mut self) {
        let name = format!("hf://{}", self.model);
        let args = ["pin", &name, "--hosts=all", "--keep-access=1h", "--wait"];
        run(&self.cluster.nodes[0], self.valid, &args).expect_success("pin");
        let now = self.ledger.minute;
        self.ledger.accepted = [(self.valid, (now, Some(now)))].into();
    }

    fn grant(&mut self, token: &'static str) {
        self.valid = token;
        for model in [self.model, OTHER] {
            self.cluster.source.hub.make_private(model, token);
        }
    }

    /// Downloads both models while the hub is up.
    fn download(&mut self, host: usize, token: &'static str, by_get: bool) {
        let (node, hub) = (&self.cluster.nodes[host], &self.cluster.source.hub);
        let download = |model: &str| {
            if by_get {
                let name = format!("hf://{model}/config.json");
                run(node, token, &["get", &name, "-o", "-"]).code == Some(0)
            } else {
                load(node, model, token).is_ok()
            }
        };
        download(OTHER);
        let has_succeeded = download(self.model);
        if token == self.valid {
            assert!(has_succeeded);
            // The node notes the acceptance in the background.
            let now = self.ledger.minute;
            wait_until("the acceptance's note", || {
                download(self.model);
                hub.fail_with(503);
                let is_served = load(node, self.model, token).is_ok();
                hub.switch_on();
                is_served
            });
            // An earlier acceptance may have hidden that the note has failed, so only that one is certain.
            let is_certain = self.ledger.admits(token) == Some(false);
            let entry = self.ledger.accepted.entry(token).or_insert((now, None));
            entry.0 = now;
            if is_certain {
                entry.1 = Some(now);
            }
        } else if !has_succeeded {
            self.ledger.accepted.remove(token);
        } else if let Some(entry) = self.ledger.accepted.get_mut(token) {
            // An authorization lasts a minute.
            entry.1 = None;
        }
    }

    /// Asks in one of the [`WAYS`] with a token that the hub does not accept.
    fn refuse(&mut self, host: usize, token: &'static str, way: &str) {
        let (node, name) = (&self.cluster.nodes[host], &self.model["team/".len()..]);
        let way = way
            .replace("NAME", name)
            .replace("UPPER", &name.to_uppercase());
        let mut words: Vec<_> = way.split(' ').collect();
        let login = format!("Bearer {token}");
        if let [method @ ("GET" | "POST"), target] = words[..] {
            let response = node.ask_proxy(method, target, &[("authorization", &login)]);
            assert_eq!(response.status(), 401, "{way}");
        } else {
            let header = format!("Authorization: {login}");
            words.extend(way.ends_with("-H").then_some(header.as_str()));
            let done = run(node, token, &words);
            let said = format!("{}{}", done.stdout, done.stderr);
            assert!(
                done.code != Some(0) && said.contains("401"),
                "{way}: {said}"
            );
        }
        self.ledger.accepted.remove(token);
    }

    /// Returns how many callers had to be served.
    fn outage(&self, host: usize, status: u16) -> usize {
        let (node, hub) = (&self.cluster.nodes[host], &self.cluster.source.hub);
        match status {
            0 => hub.switch_off(),
            status => hub.fail_with(status),
        }
        let mut served = 0;
        for token in TOKENS.into_iter().chain([""]) {
            expect_nothing(node, OTHER, token);
            match self.ledger.admits(token) {
                Some(true) if status != 429 => {
                    wait_until(&format!("the model for {token}"), || {
                        load(node, self.model, token).as_ref() == Ok(&self.files)
                    });
                    served += 1;
                }
                None if status != 429 => {}
                Some(_) | None => expect_nothing(node, self.model, token),
            }
        }
        hub.switch_on();
        served
    }
}

#[expect(clippy::print_stderr, reason = "a failed test shows its steps")]
fn play(seed: u64) -> usize {
    let mut rng = Rng::new(seed);
    let model = ["team/listed-but-gated", "team/private"][usize::from(seed.is_multiple_of(2))];
    let mut history = History::begin(model);
    let mut served = history.outage(1, 503);
    for _ in 0..STEPS {
        let mut pick = |count| rng.index(count);
        let (step, host, token, choice) = (pick(16), pick(3), pick(5) / 2, pick(4));
        eprintln!("seed {seed}: step {step} on host {host}, token {token}, choice {choice}");
        let nodes = &history.cluster.nodes;
        match step {
            0..=2 => history.grant(TOKENS[token % 2]),
            3..=5 if TOKENS[token] != history.valid => {
                history.refuse(host, TOKENS[token], WAYS[pick(WAYS.len())]);
            }
            3..=8 => history.download(host, TOKENS[token], choice < 2),
            9 => {
                nodes[host].stop();
                nodes[host].start();
                for node in nodes {
                    node.wait_for_hosts(3);
                }
            }
            10 => {
                history.ledger.minute += 35;
                let seconds = 60 * history.ledger.minute;
                for node in nodes {
                    node.set_clock(seconds);
                }
            }
            11 => {
                let name = format!("hf://{model}");
                nodes[0].ok(&["unpin", &name]);
                for node in nodes {
                    wait_until("the pin's end", || !node.ok(&["jobs"]).contains(&name));
                }
                history.ledger.accepted.clear();
                history.outage(host, 503);
                history.pin();
            }
            _ => served += history.outage(host, [0, 503, 404, 429][choice]),
        }
    }
    served + history.outage(2, 0)
}

#[test]
fn only_accepted_tokens_get_a_pin() {
    let seeds = match std::env::var("DFNODE_ACCESS_SEED").map(|it| it.parse().unwrap()) {
        Ok(seed) => seed..=seed,
        Err(_) => 2..=if full() { 41 } else { 2 },
    };
    for seed in seeds {
        assert!(play(seed) > 0);
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "a failed test shows its steps")]
fn every_way_of_refusal_ends_the_access() {
    let mut history = History::begin("team/private");
    for way in WAYS {
        eprintln!("{way}");
        history.grant(TOKENS[0]);
        history.download(0, TOKENS[0], false);
        history.grant(TOKENS[1]);
        history.refuse(1, TOKENS[0], way);
        history.cluster.source.hub.fail_with(503);
        expect_nothing(&history.cluster.nodes[0], history.model, TOKENS[0]);
        history.cluster.source.hub.switch_on();
    }
}
