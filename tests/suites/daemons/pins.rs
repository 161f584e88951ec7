//! `dfnode pin`.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::lab::Job;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

use crate::fixture::Cluster;

const LENGTH: usize = 2_000_000;

/// The numbers of the hosts that the job for `url` calls ready.
fn holders(cluster: &Cluster, url: &str) -> Vec<usize> {
    let job = cluster.nodes[0].json(&["jobs", url]);
    let hosts = job["hosts"].as_array().unwrap().iter();
    let ready = hosts.filter(|host| host["ready"] == true);
    ready
        .map(|host| {
            cluster
                .nodes
                .iter()
                .position(|node| host["name"] == node.name())
                .unwrap()
        })
        .collect()
}

#[test]
fn a_restart_fails_only_pins_that_need_a_login() {
    let cluster = Cluster::start(&["drain-timeout = '0s'"; 2]);
    let ([asking, other], hub) = (cluster.each(), &cluster.source.hub);
    hub.make_private("team/private", "hf_token");
    for (seed, name) in [(1, "team/public"), (2, "team/private")] {
        hub.commit(name, &[("a", b"small"), ("old", &noise(seed, LENGTH))]);
    }
    hub.stall_after(LENGTH / 4);
    for name in ["hf://team/public", "hf://team/private"] {
        let mut pin = asking.command(&["pin", name, "--hosts", "2"]);
        pin.env("HF_TOKEN", "hf_token");
        Job::new(pin).run().expect_success("pin");
    }
    let saved = || {
        fs::read_dir(asking.data().join("reading"))
            .into_iter()
            .flatten()
    };
    wait_until("the stall", || hub.has_stalled() && saved().count() == 1);
    asking.stop();
    for entry in saved() {
        let request = fs::read_to_string(entry.unwrap().path()).unwrap();
        assert!(!request.contains("hf_token"), "{request}");
    }
    // Nobody will ever have the file that was listed first.
    let weights = noise(3, LENGTH);
    hub.commit("team/public", &[("new", &weights)]);
    hub.switch_on();
    asking.start();
    other.wait_for_line(&["jobs"], &["team/public", "ready", "2/2"]);
    other.wait_for_line(&["jobs"], &["team/private", "failed"]);
    wait_until("the request's removal", || saved().count() == 0);
    hub.switch_off();
    let model = other.load_model("team/public", &[]).unwrap();
    assert!(model == [("new".to_owned(), weights)].into());
}

#[test]
fn a_pin_is_renewed_without_its_dead_host_and_names_it() {
    let cluster = Cluster::start(&["drain-timeout = '0s'"; 2]);
    let [asking, other] = cluster.each();
    let url = cluster.source.publish("model", b"old");
    let hosts = format!("{},{}", asking.name(), other.name());
    asking.ok(&["pin", &url, "--hosts", &hosts, "--wait"]);
    other.stop();
    asking.wait_for_hosts(1);
    cluster.source.publish("model", b"newer");
    asking.ok(&["pin", &url, "--hosts", &hosts]);
    let why = format!("only 1 of 2 hosts have it; {} is down", other.name());
    asking.wait_for_line(&["jobs", &url], &[&why]);
    let mistyped = asking.run(&["pin", &url, "--hosts", "hots-1"]);
    assert!(
        mistyped.stderr.contains("no live host is called"),
        "{mistyped:#?}"
    );
}

#[test]
fn pins_follow_deaths_and_joins_but_not_restarts() {
    let deaths = if full() { 3 } else { 1 };
    let count = 5 + deaths;
    let mut settings = vec!["zone = 'pool'"; count + 1];
    [settings[0], settings[count]] = ["label = ['gpu=h100']"; 2];
    let cluster = Cluster::prepare(&settings);
    cluster.start_first(count);
    let [base, model] = [(1, "base"), (2, "model")]
        .map(|(seed, name)| cluster.source.publish(name, &noise(seed, LENGTH)));
    cluster.nodes[0].ok(&["pin", &base, "--hosts", "3", "--zone", "pool", "--wait"]);
    cluster.nodes[0].ok(&["pin", &model, "--label", "gpu=h100", "--wait"]);
    cluster.source.stop();
    let mut expected = holders(&cluster, &base);
    assert_eq!(expected.len(), 3);

    for node in &cluster.nodes[..count] {
        node.stop();
        node.start();
        node.wait_for_hosts(count);
    }
    cluster.nodes[count].start();
    wait_until("the model on the new host", || {
        cluster.nodes[count].has(&model)
    });
    let mut dead = Vec::new();
    for _ in 0..deaths {
        dead.push(holders(&cluster, &base)[0]);
        cluster.nodes[dead[dead.len() - 1]].kill();
        cluster.nodes[0].wait_for_line(&["jobs", &base], &["2 of 3 hosts"]);
        cluster.nodes[0].wait_for_line(&["jobs", &base], &["3 of 3 hosts ready"]);
    }
    // The counters began with the restart, and the grace has passed since.
    let now = holders(&cluster, &base);
    expected = now
        .iter()
        .copied()
        .filter(|index| !expected.contains(index))
        .collect();
    for index in (0..count).filter(|index| !dead.contains(index)) {
        let bytes = if expected.contains(&index) {
            LENGTH as u64
        } else {
            0
        };
        assert_eq!(
            cluster.nodes[index].figure("from_peers"),
            bytes,
            "host {index}; {now:?} hold it"
        );
    }
}

#[test]
fn a_pin_outlasts_eviction_and_names_its_troubles() {
    let cluster = Cluster::start(&["", "cache-size = '5M'\nlabel = ['a=b']"]);
    let [kept, large, other] = ["kept", "large", "other"].map(|name| {
        cluster
            .source
            .publish(name, &noise(name.len() as u64, LENGTH))
    });
    let [asking, small] = cluster.each();
    for _ in 0..2 {
        asking.ok(&["pin", &kept, "--label", "a=b", "--wait"]);
    }
    assert_eq!(
        asking.json(&["jobs"]).as_array().unwrap().len(),
        1,
        "the second pin replaces the first"
    );
    asking.ok(&["preheat", &kept, "--wait"]);
    asking.run(&["jobs", &kept, "--cancel"]);
    assert_eq!(
        asking.json(&["jobs"])[0]["pin"],
        true,
        "only the newest job is meant"
    );
    let huge = cluster.source.publish("huge", &noise(1, 2 * LENGTH));
    let short = asking.run(&["pin", &huge, "--label", "a=b", "--wait"]);
    assert!(
        short.code == Some(1) && short.stderr.contains("raise cache-size to 6000K"),
        "{short:#?}"
    );
    small.wait_for_line(&["status", "--json"], &["has no room"]);
    small.ok(&["unpin", &huge]);
    for url in [&large, &other, &format!("{other}?again")] {
        small.get(url);
    }
    assert!(small.has(&kept) && !small.has(&large));
    assert!(small.run(&["rm", &kept]).stderr.contains("pinned"));

    // The only chosen host loses its disk after the asking host has let go.
    asking.stop();
    small.stop();
    fs::remove_dir_all(small.data().join("cache")).unwrap();
    small.start();
    small.wait_for_line(&["jobs"], &["no live host has all of it any more"]);
    small.wait_for_line(&["status", "--json"], &["finds no host that has it"]);
}

#[test]
fn every_spelling_means_the_same_pin() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let image = source.registry.push("team/app:1", &[b"layer"]);
    let commit = source.hub.commit("team/model", &[("a", b"1"), ("b", b"2")]);
    source.store.put("bucket/set/a", b"object");
    let run = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>());
    let count = || node.json(&["jobs"]).as_array().unwrap().len();
    let (at, flag) = (
        format!("hf://team/model@{commit}"),
        format!("hf://team/model --revision {commit}"),
    );
    let manifest = "https://registry.test/v2/team/app/manifests/1";
    for (first, second, last, files) in [
        (
            "hf://team/model/",
            "hf://models/team/model@main",
            &*at,
            "2 files",
        ),
        ("hf://model", "hf://team/model", "hf://model", "2 files"),
        (&at, &flag, "hf://team/model/", "2 files"),
        (
            "-r s3://bucket/set",
            "s3://bucket/set/",
            "s3://bucket/set",
            "1 file",
        ),
        (manifest, &image.by_tag, &image.by_digest, "3 files"),
    ] {
        for name in [first, second] {
            run(&format!("pin {name} --hosts 1 --wait")).expect_success(name);
            assert_eq!(count(), 1, "{name}");
        }
        for command in ["jobs", "unpin"] {
            let said = node.ok(&[command, last]);
            assert!(
                said.contains(files) && said.contains(&format!("on {}", node.name())),
                "{said}"
            );
        }
        assert_eq!((count(), node.run(&["unpin", last]).code), (0, Some(4)));
    }

    node.ok(&[
        "pin",
        "hf://team/model",
        "--revision",
        &commit,
        &image.by_digest,
    ]);
    for part in ["hf://team/model/a", "hf://team/model@main", &image.by_tag] {
        let done = node.run(&["unpin", part]);
        assert!(
            done.code == Some(4) && done.stderr.contains("only pin"),
            "{done:#?}"
        );
    }
    assert_eq!(count(), 1);
}

#[test]
fn the_end_of_a_pin_is_told_truly() {
    let cluster = Cluster::start(&[""]);
    let ([node], file) = (cluster.each(), cluster.source.publish("file", b"text"));
    let pin = ["pin", &file, "--label", "on=none"];
    let expected = format!("replaces pin {}", node.json(&pin)["id"]);
    let second = node.run(&pin);
    assert!(second.stderr.contains(&expected), "{second:#?}");
    wait_until("the replacement", || {
        node.json(&["jobs"]).as_array().unwrap().len() == 1
    });
    let said = node.ok(&["unpin", &file]);
    assert!(said.contains("none of its hosts"), "{said}");
}

#[test]
fn names_that_are_printed_alike_have_their_own_pins() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let count = || node.json(&["jobs"]).as_array().unwrap().len();
    let file = source.publish("download", b"text");
    let by_query = [1, 2, 3].map(|id| format!("{file}?id={id}"));
    let long = [1, 2, 3].map(|id| source.publish(&format!("{}{id}", "x/".repeat(150)), b"text"));
    for [first, second, unread] in [by_query, long] {
        for (name, replaces) in [(&first, false), (&second, false), (&second, true)] {
            let done = node.run(&["pin", name, "--hosts", "1", "--wait"]);
            done.expect_success(name);
            assert_eq!(done.stderr.contains("replaces"), replaces, "{done:#?}");
        }
        wait_until("the replacement", || count() == 2);
        assert!(node.has(&first) && !node.has(&unread) && !node.has(&file));
        assert_eq!(node.run(&["unpin", &unread]).code, Some(4));
        for (name, left) in [(&first, 1), (&second, 0)] {
            node.ok(&["unpin", name]);
            assert_eq!(count(), left);
        }
    }
}

#[test]
fn a_job_of_another_revision_does_not_answer_for_the_default() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let old = hub.commit("team/model", &[("a", b"old")]);
    hub.commit("team/model", &[("a", b"new")]);
    node.ok(&["preheat", "hf://team/model", "--revision", &old, "--wait"]);
    assert!(node.has(&format!("hf://team/model@{old}")) && !node.has("hf://team/model"));
}

#[test]
fn other_filters_or_hosts_make_another_pin() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    cluster
        .source
        .hub
        .commit("team/model", &[("a", b"1"), ("b", b"2")]);
    let long = format!("--exclude {} --include", "x".repeat(400));
    for (flags, replaces) in [
        ("--hosts 1 --include a", false),
        ("--hosts 1 --include b", false),
        ("--hosts 1 --exclude b", false),
        ("--hosts 1 --include a --include b", false),
        ("--hosts all --include b --include a", true),
        ("--hosts host-0 --include a", false),
        (&format!("--hosts 1 {long} a"), false),
        (&format!("--hosts 1 {long} b"), false),
    ] {
        let line = format!("pin hf://team/model {flags}");
        let pin = node.json(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(pin["replaced"].is_array(), replaces, "{flags}");
    }
    let whole = node.run(&["pin", "hf://team/model"]);
    assert!(
        whole.stderr.contains("of the same names stays"),
        "{whole:#?}"
    );
    node.wait_for_line(&["jobs"], &["--exclude \"b\""]);
}
