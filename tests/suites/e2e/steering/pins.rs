//! `dfnode pin`.

use std::time::Instant;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

use super::{has, hosts_of, json, ok, prepare, run, start, stop, wait_for_hosts};

const LENGTH: usize = 2_000_000;

fn received(node: &Node<'_>) -> u64 {
    node.status().unwrap()["from_peers"].as_u64().unwrap()
}

#[test]
fn pins_follow_deaths_and_joins_but_not_restarts() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let deaths = if full() { 3 } else { 1 };
    let count = 5 + deaths;
    let lab = Lab::new(count + 1, Shape::Unshaped, Shape::Unshaped);
    let mut origin = Origin::start(lab.source());
    let [base, model] = [(1, "base"), (2, "model")].map(|(seed, name)| {
        origin.publish(name, &noise(seed, LENGTH));
        origin.url(name)
    });
    let settings = |index| match index {
        0 => "label = ['gpu=h100']",
        _ if index == count => "label = ['gpu=h100']",
        _ => "zone = 'pool'",
    };
    let mut cluster = prepare(&lab, |index| settings(index).to_owned());
    start(&mut cluster, count);
    let holders = |cluster: &Cluster<'_>| {
        hosts_of(&json(&cluster.nodes()[0], &["jobs", &base]), cluster, true)
    };
    ok(
        &cluster.nodes()[0],
        &["pin", &base, "--hosts", "3", "--zone", "pool", "--wait"],
    );
    ok(
        &cluster.nodes()[0],
        &["pin", &model, "--label", "gpu=h100", "--wait"],
    );
    origin.stop();
    let mut expected = holders(&cluster);
    assert_eq!(expected.len(), 3);

    for index in 0..count {
        stop(cluster.node_mut(index));
        cluster.node_mut(index).start_and_wait();
        wait_for_hosts(&cluster.nodes()[index], count);
    }
    cluster.node_mut(count).start_and_wait();
    wait_until("the model on the new host", || {
        has(&cluster.nodes()[count], &model)
    });
    let mut dead = Vec::new();
    for _ in 0..deaths {
        dead.push(holders(&cluster)[0]);
        cluster.node_mut(dead[dead.len() - 1]).kill();
        let died = Instant::now();
        cluster.nodes()[0].wait_until_printed(&["jobs", &base], "2 of 3 hosts");
        cluster.nodes()[0].wait_until_printed(&["jobs", &base], "3 of 3 hosts ready");
        eprintln!("three copies again after {:.1?}", died.elapsed());
    }
    // The counters began with the restart, and the grace has passed since.
    let now = holders(&cluster);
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
            received(&cluster.nodes()[index]),
            bytes,
            "host {index}; {now:?} hold it"
        );
    }
}

#[test]
fn a_pin_outlasts_eviction_and_names_its_troubles() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let [kept, large, other] = ["kept", "large", "other"].map(|name| {
        origin.publish(name, &noise(name.len() as u64, LENGTH));
        origin.url(name)
    });
    let mut cluster = prepare(&lab, |index| {
        ["", "cache-size = '5M'\nlabel = ['a=b']"][index].to_owned()
    });
    start(&mut cluster, 2);
    let [asking, small] = cluster.nodes() else {
        unreachable!()
    };
    for _ in 0..2 {
        ok(asking, &["pin", &kept, "--label", "a=b", "--wait"]);
    }
    assert_eq!(
        json(asking, &["jobs"]).as_array().unwrap().len(),
        1,
        "the second pin replaces the first"
    );
    ok(asking, &["preheat", &kept, "--wait"]);
    run(asking, &["jobs", &kept, "--cancel"]);
    assert_eq!(
        json(asking, &["jobs"])[0]["pin"],
        true,
        "only the newest job is meant"
    );
    let short = run(asking, &["pin", &large, "--label", "a=b", "--wait"]);
    assert!(
        short.code == Some(1) && short.stderr.contains("pins may take half of its cache"),
        "{short:#?}"
    );
    small.wait_until_shown("status", "has no room");
    ok(small, &["unpin", &large]);
    for url in [&large, &other, &format!("{other}?again")] {
        small.get(url, &output(small)).run().expect_success(url);
    }
    assert!(has(small, &kept) && !has(small, &large));
    assert!(run(small, &["rm", &kept]).stderr.contains("pinned"));

    // The only chosen host loses its disk after the asking host has let go.
    stop(cluster.node_mut(0));
    stop(cluster.node_mut(1));
    std::fs::remove_dir_all(cluster.nodes()[1].data().join("cache")).unwrap();
    cluster.node_mut(1).start_and_wait();
    cluster.nodes()[1].wait_until_printed(&["jobs"], "no live host has all of it any more");
    cluster.nodes()[1].wait_until_shown("status", "finds no host that has it");
}
