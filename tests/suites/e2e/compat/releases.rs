//! Compatibility with the releases: mixed clusters, and each other's data folders.

use std::fs::{self, File};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use dfnode_gossip::PeerId;
use dfnode_testkit::released::{self as released_data, CACHED, Cached};
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::{ONE_COPY, as_float, expect_copies, expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, summary};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Host, Lab, Process, Shape, program, run_all, share_turn, take_turn};
use dfnode_tests::releases::Released;
use dfnode_tests::servers::origin::Origin;
use dfnode_tracker::{Selector, TaskId, best_coordinators};

use super::replace;

/// The bytes on the source's link per byte of a file, including headers and acknowledgements.
const ON_THE_LINK: f64 = 1.08;
/// How much earlier than the others the first reader asks.
const HEAD_START: Duration = Duration::from_millis(300);

/// A name that makes the file's coordinator one of `peers`, out of `all`.
fn name_with_coordinator_among(origin: &Origin, peers: &[PeerId], all: &[PeerId]) -> String {
    let mut names = (0..).map(|number| format!("file-{number}"));
    let has_coordinator = |name: &String| {
        let url = origin.url(name).parse().unwrap();
        let task = TaskId::of_url(&Selector {
            url: &url,
            filter: &[],
            tag: "",
            headers: &[],
            credential: None,
        });
        peers.contains(&best_coordinators(&task, all.iter().copied(), 1)[0])
    };
    names.find(has_coordinator).unwrap()
}

#[test]
fn old_and_new_hosts_share_one_copy() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    for released in Released::each() {
        let lab = Lab::new(6, Shape::Mbit(100), Shape::Mbit(100));
        let origin = Origin::start(lab.source());
        let mut cluster = Cluster::prepare(&lab, &Options::default());
        for place in [0, 2, 4] {
            cluster.node_mut(place).set_program(released.program());
        }
        cluster.start_all();
        let peers = cluster.nodes().iter().map(|node| node.peer_id().parse());
        let peers: Vec<PeerId> = peers.collect::<Result<_, _>>().unwrap();
        for first in [0, 1] {
            let of_its_kind: Vec<PeerId> = peers[first..].iter().step_by(2).copied().collect();
            let name = name_with_coordinator_among(&origin, &of_its_kind, &peers);
            let content = noise(first as u64, 16_000_000);
            origin.publish(&name, &content);
            let before = lab.source().counters();
            let jobs = cluster.nodes().iter().enumerate().map(|(place, node)| {
                let job = node.get(&origin.url(&name), &output(node));
                if place == first {
                    job
                } else {
                    job.after(HEAD_START)
                }
            });
            let all = run_all(jobs.collect());
            for (node, done) in cluster.nodes().iter().zip(&all) {
                expect_right(node, done, &sha256(&content));
            }
            expect_copies(origin.copies(&name), content.len(), ONE_COPY);
            let sent = as_float(lab.source().counters().since(before).sent_bytes);
            let copies = sent / as_float(content.len() as u64);
            assert!(copies < ON_THE_LINK, "{copies} copies by the link");
        }
    }
}

#[test]
fn hosts_replaced_during_a_download_all_finish() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    // Each cluster mostly waits for its source, so they run side by side.
    let releases: Vec<_> = Released::each().collect();
    thread::scope(|scope| {
        for released in &releases {
            let named = thread::Builder::new().name(released.program().display().to_string());
            named
                .spawn_scoped(scope, || replace_during_a_download(released))
                .unwrap();
        }
    });
}

fn replace_during_a_download(released: &Released) {
    let lab = Lab::new(4, Shape::Mbit(50), Shape::Mbit(5));
    let origin = Origin::start(lab.source());
    let content = noise(7, 16_000_000);
    origin.publish("file", &content);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for place in 0..4 {
        let node = cluster.node_mut(place);
        node.set_program(released.program());
        // Otherwise the later releases finish the download before they stop.
        node.set_env("DFNODE_DRAIN_TIMEOUT", "0s");
    }
    cluster.start_all();
    let jobs = cluster
        .nodes()
        .iter()
        .map(|node| node.get(&origin.url("file"), &output(node)));
    let jobs: Vec<_> = jobs.collect();
    let all = thread::scope(|scope| {
        let gets = scope.spawn(move || run_all(jobs));
        // The source needs 26 s, and a slow replacement must not put off the later ones.
        let began = Instant::now();
        for (place, seconds) in [2, 4, 6, 8].into_iter().enumerate() {
            thread::sleep(Duration::from_secs(seconds).saturating_sub(began.elapsed()));
            replace(cluster.node_mut(place), dfnode_path().as_ref());
        }
        assert!(
            !gets.is_finished(),
            "the download was over before the last host"
        );
        gets.join().unwrap()
    });
    for (node, done) in cluster.nodes().iter().zip(&all) {
        expect_right(node, done, &sha256(&content));
    }
}

#[test]
fn get_and_daemon_interoperate_across_releases() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    // At this size, the daemon and `get` share the output file.
    let content = noise(1, 68_000_000);
    let digest = sha256(&content);
    for released in Released::each() {
        let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        let origin = Origin::start(lab.source());
        let programs = [released.program(), dfnode_path().as_ref()];
        for (daemon, get) in [(0, 1), (1, 0)] {
            let name = format!("file-{daemon}");
            origin.publish(&name, &content);
            let mut node = Node::new(&lab.hosts()[0], Options::default());
            node.set_program(programs[daemon]);
            node.start_and_wait();
            for from_cache in [0, content.len()] {
                node.set_program(programs[get]);
                let done = node.get(&origin.url(&name), &output(&node)).run();
                expect_right(&node, &done, &digest);
                assert_eq!(summary(&done)["from_cache"], from_cache, "{done:#?}");
                if from_cache == 0 {
                    // After a restart, cached data is verified while it is served.
                    replace(&mut node, programs[daemon]);
                }
            }
        }
    }
}

/// Panics unless the node serves the cached part of a file without the source.
fn expect_cached(node: &Node<'_>, cached: &Cached) {
    let url = format!("{}{}", released_data::SOURCE, cached.path);
    let mut arguments = vec!["--no-source".to_owned()];
    if cached.stored < cached.length {
        let last = cached.stored - 1;
        arguments.extend(["--range".to_owned(), format!("0-{last}")]);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = node.get_with(&url, &output(node), &arguments).run();
    done.expect_success(cached.path);
    let got = fs::read(output(node)).unwrap();
    assert!(got == cached.content()[..cached.stored], "{}", cached.path);
}

/// The cached files that need no authorization by the source.
fn public() -> impl Iterator<Item = Cached> {
    CACHED.into_iter().filter(is_public)
}

fn is_public(cached: &Cached) -> bool {
    !cached.path.starts_with("/private")
}

#[test]
fn todays_node_opens_the_first_releases_folder() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let [first, second] = lab.hosts() else {
        unreachable!("two were made")
    };
    let mut node = Node::new(first, Options::default());
    released_data::write_to(node.data());
    node.start_and_wait();
    assert_eq!(node.peer_id(), released_data::PEER);
    assert_eq!(node.status().unwrap()["tasks"], CACHED.len());
    for cached in public() {
        expect_cached(&node, &cached);
    }
    // The cluster key is unchanged, so a node with the old key can join.
    let key = node.data().join("cluster.key").display().to_string();
    let run = ["--cluster-key", &key, "--join", first.name()].map(str::to_owned);
    let mut member = Node::new(
        second,
        Options {
            run: run.to_vec(),
            env: Vec::new(),
        },
    );
    member.start_and_wait();
    while member.members() != Some(2) {
        assert!(member.process().started().elapsed() < Duration::from_secs(20));
        thread::sleep(Duration::from_millis(50));
    }
}

/// Recreates the source of the cached file that needs a password.
fn guarded_source(host: &Host) -> Process {
    let dir = host.dir().join("guarded");
    let cached = CACHED.into_iter().find(|cached| !is_public(cached));
    let cached = cached.unwrap();
    let file = dir.join(cached.path.trim_start_matches('/'));
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, cached.content()).unwrap();
    // nginx derives the ETag from this time and the length.
    let written = SystemTime::UNIX_EPOCH + Duration::from_hours(498_912);
    let opened = File::options().write(true).open(&file).unwrap();
    opened.set_modified(written).unwrap();
    fs::write(dir.join("users"), "user:{PLAIN}secret\n").unwrap();
    let conf = format!(
        "daemon off; master_process off; user root; pid {0}/pid; error_log {0}/error.log; events {{}}\n\
         http {{ access_log {0}/access.log; client_body_temp_path {0}; proxy_temp_path {0};\n\
         fastcgi_temp_path {0}; uwsgi_temp_path {0}; scgi_temp_path {0};\n\
         server {{ listen 127.0.0.1:18080; root {0}; auth_basic lab; auth_basic_user_file {0}/users; }} }}",
        dir.display()
    );
    fs::write(dir.join("nginx.conf"), conf).unwrap();
    let mut command = host.command(program("nginx").unwrap());
    command.arg("-c").arg(dir.join("nginx.conf"));
    let process = Process::start(&mut command, &dir.join("output.log"));
    while !dir.join("pid").exists() {
        assert!(
            process.started().elapsed() < Duration::from_secs(10),
            "{}",
            process.log()
        );
        thread::sleep(Duration::from_millis(5));
    }
    process
}

#[test]
fn the_first_releases_private_files_stay_private() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    released_data::write_to(node.data());
    node.start_and_wait();
    let source = guarded_source(node.host());
    let cached = CACHED
        .into_iter()
        .find(|cached| !is_public(cached))
        .unwrap();
    let url = format!("{}{}", released_data::SOURCE, cached.path);
    let header = ["-H", "Authorization: Basic dXNlcjpzZWNyZXQ="];
    let done = node.get_with(&url, &output(&node), &header).run();
    expect_right(&node, &done, &sha256(&cached.content()));
    assert_eq!(summary(&done)["from_source"], 0, "{done:#?}");
    let stranger = node.host().dir().join("stranger");
    let refused = node.get(&url, &stranger).run();
    assert_ne!(refused.code, Some(0), "{refused:#?}");
    drop(source);
    let guess = ["-H", "Authorization: Basic d3Jvbmc=", "--timeout", "3s"];
    let while_down = node.get_with(&url, &stranger, &guess).run();
    assert_ne!(while_down.code, Some(0), "{while_down:#?}");
    assert!(!stranger.exists());
}

#[test]
fn each_release_opens_todays_folder_again() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    for released in Released::each() {
        let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        let mut origin = Origin::start(lab.source());
        let mut node = Node::new(&lab.hosts()[0], Options::default());
        released_data::write_to(node.data());
        node.start_and_wait();
        let content = noise(9, 3_000_000);
        origin.publish("file", &content);
        let url = origin.url("file");
        let done = node.get(&url, &output(&node)).run();
        expect_right(&node, &done, &sha256(&content));
        origin.stop();
        for program in [released.program(), dfnode_path().as_ref()] {
            replace(&mut node, program);
            assert_eq!(node.peer_id(), released_data::PEER);
            for cached in public() {
                expect_cached(&node, &cached);
            }
            let done = node.get_with(&url, &output(&node), &["--no-source"]).run();
            expect_right(&node, &done, &sha256(&content));
        }
    }
}
