//! Every setting that concerns downloads has the same effect with a daemon and without one.
//!
//! Each row of the table of settings needs a row here.

mod scene;
mod trials;

use std::collections::BTreeSet;
use std::{fs, thread};

use dfnode_daemon::config::{Flags, Settings};
use dfnode_daemon::key::Membership;
use dfnode_daemon::node_config::{node_config, proxy_config, start_options};
use dfnode_daemon::settings::keys;
use dfnode_node::get::Role;
use parking_lot::Mutex;

use self::Proof::{Configured, OnlyDaemon, OnlyProxy, Tried};
use self::scene::Scene;

/// The trials mostly wait.
const AT_ONCE: usize = 4;

enum Proof {
    /// Real commands show the effect.
    Tried(fn(&Scene)),
    /// The effect shows only under load or on a real network. This value must change what both kinds of node start with.
    Configured(&'static str),
    /// The setting concerns only the proxy, which `exec` has and `get` lacks. This value must change its configuration.
    OnlyProxy(&'static str),
    /// The setting concerns no download of `get` or `exec`.
    OnlyDaemon,
}

const ROWS: &[(&str, Proof)] = &[
    ("outage-pulls", Tried(trials::outage_pulls)),
    ("outage-pulls", Configured("off")),
    ("join cluster-key", Tried(trials::join)),
    ("join-file", Tried(trials::join_file)),
    ("open", Tried(trials::open)),
    ("shared-mount", Tried(trials::shared_mount)),
    ("max-age", Tried(trials::max_age)),
    (
        "cacert upstream-proxy upstream-direct",
        Tried(trials::routes),
    ),
    ("parent parent-token-file", Tried(trials::parent)),
    ("hub-upstream modelscope-upstream", Tried(trials::hubs)),
    (
        "hub-upstream-is-mirror modelscope-upstream-is-mirror",
        Configured("true"),
    ),
    ("source", Tried(trials::source)),
    (
        "proxy-rule packages store mirror-upstream",
        Tried(trials::exec),
    ),
    (
        "no-mdns leech no-compression standard-tls no-hard-links",
        Configured("true"),
    ),
    ("listen advertise", Configured("127.0.0.1:7")),
    ("data zone", Configured("name")),
    ("prefetch", OnlyProxy("true")),
    ("registry", OnlyProxy("name")),
    (
        "total-limit local-limit cache-size keep-free keep-free-in-use",
        Configured("7M"),
    ),
    ("cache-ttl", Configured("7h")),
    ("same-readers", Configured("s3://data/set/?endpoint=m")),
    ("source-concurrency", Configured("7")),
    // Its listeners and their clients.
    (
        "extra-socket status status-cert status-key api-upstream child-limit",
        OnlyDaemon,
    ),
    ("proxy pod-proxy pod-upstream", OnlyDaemon),
    // Its part in the cluster's jobs, shares and settings.
    (
        "host-name label overridable admin-key share-limit share-space",
        OnlyDaemon,
    ),
    // What it watches on its host.
    ("zone-label containerd-root", OnlyDaemon),
    // Its process. A command's log follows only the flags and variables.
    ("drain-timeout log-format log-level", OnlyDaemon),
];

#[test]
fn every_setting_has_a_row() {
    let decided: BTreeSet<_> = ROWS
        .iter()
        .flat_map(|(names, _)| names.split(' '))
        .collect();
    let all = keys();
    let all: BTreeSet<_> = all.iter().map(String::as_str).collect();
    let open: Vec<_> = all.symmetric_difference(&decided).collect();
    assert!(
        open.is_empty(),
        "decide whether {open:?} must work without a daemon"
    );
}

#[test]
fn settings_work_with_and_without_a_daemon() {
    let rest = Mutex::new(ROWS.iter().flat_map(|row| [(row, false), (row, true)]));
    let next = || rest.lock().next();
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some(((names, proof), has_daemon)) = next() {
                    match proof {
                        Tried(trial) => trial(&Scene::new(has_daemon)),
                        Configured(value) | OnlyProxy(value) => {
                            expect_changes(names, proof, value, has_daemon);
                        }
                        OnlyDaemon => {}
                    }
                }
            });
        }
    });
}

fn expect_changes(names: &str, proof: &Proof, value: &str, has_daemon: bool) {
    let role = if has_daemon {
        Role::Daemon
    } else {
        Role::Embedded
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "data = '/'\nkeep-free = '9M'").unwrap();
    let started_with = |flag: Option<String>| {
        let words = [format!("--config={}", file.path().display())]
            .into_iter()
            .chain(flag);
        let flags = Flags::isolated(words.map(Into::into).collect()).unwrap();
        let settings = Settings::load(flags).unwrap();
        if matches!(proof, OnlyProxy(_)) {
            return format!("{:?}", proxy_config(&settings).unwrap());
        }
        let config = node_config(&settings, Membership::Open, role).unwrap();
        let tls = start_options(&settings, role).unwrap().standard_tls;
        let live = settings.values.live(&config);
        format!("{config:?} {tls} {live:?}")
    };
    let usual = started_with(None);
    assert_eq!(started_with(None), usual);
    for name in names.split(' ') {
        let changed = started_with(Some(format!("--{name}={value}")));
        assert_ne!(changed, usual, "{name} for {role:?}");
    }
}

#[test]
fn an_unreadable_parent_token_stops_no_download() {
    let scene = Scene::new(false);
    let parent = format!("parent = ['http://{}']", scene.of_peer("status"));
    scene.set(&[&parent, "parent-token-file = 'missing'"]);
    let url = scene.cluster.source.publish("file", b"data");
    scene.expect(&["get", &url], "without the parent cluster");
}

#[test]
fn a_stopped_daemon_is_not_its_own_hub() {
    let scene = Scene::new(false);
    let own = scene::value(scene.host(), "proxy");
    scene.set(&[&format!("hub-upstream = 'http://{own}/hf'")]);
    scene
        .cluster
        .source
        .vendor
        .commit("team/model", &[("a", b"vendor")]);
    assert_eq!(scene.read("hf://team/model/a"), "vendor");
}
