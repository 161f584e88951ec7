//! `dfnode preheat` with real registries and engines.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Instant;

use dfnode_tests::checks::as_float;
use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::images::expected;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::registries::{self, ALICE, BIG, BOB, Registries, SMALL_BIG, curl};
use dfnode_tests::sizes::full;
use serde_json::{Value, json};

use super::{has, hosts_of, is_at, json, ok, prepare, run, start};

const IMAGE: &str = "registry.test/test/big";

fn programs() -> Vec<&'static str> {
    [&engines::PROGRAMS[..], &registries::PROGRAMS].concat()
}

/// With `is_disturbed`, a chosen host dies and a ninth joins when a tenth is done.
fn preheat_six_of_eight(is_disturbed: bool) {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let (sizes, link) = if full() {
        (BIG, Shape::Mbit(100))
    } else {
        (SMALL_BIG, Shape::Mbit(30))
    };
    let mut lab = Lab::new(9, link, link);
    let registries = Registries::open(&mut lab);
    let image = registries
        .storage()
        .image("test/big", registries.storage().layers(2, &sizes));
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 8);

    let mut command =
        cluster.nodes()[0].command(&["preheat", IMAGE, "--hosts", "6", "--wait", "--json"]);
    let (mut waiting, began) = (
        command.stdout(Stdio::piped()).spawn().unwrap(),
        Instant::now(),
    );
    let (mut views, mut dead) = (Vec::new(), None);
    for line in BufReader::new(waiting.stdout.take().unwrap()).lines() {
        let view: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let victim = hosts_of(&view, &cluster, false)
            .into_iter()
            .find(|index| *index != 0);
        if is_disturbed
            && dead.is_none()
            && share_done(&view) > 0.1
            && let Some(victim) = victim
        {
            cluster.node_mut(victim).kill();
            cluster.node_mut(8).start();
            dead = Some(victim);
        }
        views.push((began.elapsed().as_secs_f64(), view));
    }
    assert!(
        waiting.wait().unwrap().success(),
        "{views:#?}\n{}",
        cluster.nodes()[0].log()
    );
    let (took, last) = views.last().unwrap();
    let (ready, read) = (
        hosts_of(last, &cluster, true),
        registries.blob_bytes(&image),
    );
    let copies = as_float(read) / as_float(image.wire_bytes());
    eprintln!(
        "{} bytes on {ready:?} after {took:.1} s, with {copies:.4} copies; {dead:?} died",
        image.wire_bytes()
    );
    for share in [0.25, 0.5] {
        if let Some((at, view)) = views.iter().find(|(_, view)| share_done(view) >= share) {
            eprintln!(
                "  at {share} and {at:.1} s, {:.1} s were left; the forecast: {}",
                took - at,
                view["forecast"]
            );
        }
    }
    assert_eq!(ready.len(), 6, "{last:#}");
    assert!(
        copies <= 1.02 && !ready.contains(&8),
        "{copies} copies on {ready:?}"
    );

    let mut blobs = image.blobs().count() as u64;
    let listed = &json(&cluster.nodes()[0], &["ls"])["content"][0];
    assert_eq!(listed["name"], format!("{IMAGE}:latest"), "{listed:#}");
    assert!(
        listed["files"] == blobs + 1 && listed["holders"]["count"] == 1,
        "{listed:#}"
    );
    for index in (0..8).filter(|index| Some(*index) != dead) {
        let node = &cluster.nodes()[index];
        assert_eq!(has(node, IMAGE), ready.contains(&index), "host {index}");
        if ready.contains(&index) {
            let got = Engines::new(node.host(), Way::Mirror).pull(Client::Ctr, IMAGE, None);
            assert_eq!(got.unwrap(), expected(Client::Ctr, &image));
        }
    }
    // An authorization is a request for one byte.
    blobs *= 6;
    assert!(
        registries.blob_bytes(&image) <= read + blobs,
        "{:#?}",
        registries.requests()
    );
}

fn share_done(view: &Value) -> f64 {
    view["done_bytes"].as_f64().unwrap() / view["bytes"].as_f64().unwrap() / 6.0
}

#[test]
fn a_preheat_survives_deaths_and_joins() {
    preheat_six_of_eight(true);
    if full() {
        preheat_six_of_eight(false);
    }
}

#[test]
fn a_private_image_stays_private() {
    const SECRET: &str = "token.test/private/secret";
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let image = registries.storage().multi_arch(
        "private/secret",
        "riscv64",
        registries.storage().layers(9, &[299_000]),
    );
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let [asking, other] = cluster.nodes() else {
        unreachable!()
    };
    let refused = run(asking, &["preheat", SECRET]);
    assert_eq!(refused.code, Some(3), "{refused:#?}");
    assert_eq!(json(asking, &["jobs"]), json!([]));

    let (folder, helper) = (
        asking.host().dir().join(".docker"),
        "/usr/bin/docker-credential-lab",
    );
    fs::create_dir_all(&folder).unwrap();
    fs::write(
        folder.join("config.json"),
        r#"{"credHelpers": {"token.test": "lab"}}"#,
    )
    .unwrap();
    let login = json!({"Username": ALICE.name, "Secret": ALICE.password});
    fs::write(
        folder.join("helper"),
        format!("#!/bin/sh\necho '{login}'\n"),
    )
    .unwrap();
    fs::set_permissions(folder.join("helper"), fs::Permissions::from_mode(0o755)).unwrap();
    asking
        .host()
        .configure(&format!("cp -p {}/helper {helper}", folder.display()));
    let missing = run(asking, &["preheat", SECRET, "--platform", "linux/mips"]);
    assert!(
        missing
            .stderr
            .contains("not built for linux/mips, only for"),
        "{missing:#?}"
    );
    ok(
        asking,
        &["preheat", SECRET, "--platform", "linux/riscv64", "--wait"],
    );
    let job = json(asking, &["jobs"])[0]["id"].to_string();
    assert!(has(other, &job) && !has(other, SECRET));

    let from_other = |request: &registries::Request| is_at(other, &request.from);
    assert!(
        !registries.requests().iter().any(from_other),
        "only the asking host reads"
    );
    let page = |path: &str| {
        let mut command = curl(other.host());
        command.arg(format!("http://127.0.0.1:65002{path}"));
        Job::new(command).run().stdout
    };
    assert_eq!(page("/api/v1/tasks"), "[]");
    assert!(page("/api/v1/jobs").contains("Bearer TOKEN"));
    let layer = format!(
        "/v2/private/secret/blobs/{}?ns=token.test",
        image.layers[0].blob.digest
    );
    let mut anonymous = curl(other.host());
    anonymous
        .args(["-o", "/dev/null", "-w", "%{http_code}"])
        .arg(format!("http://127.0.0.1:65001{layer}"));
    assert_eq!(Job::new(anonymous).run().stdout, "401");
    assert!(
        Engines::new(other.host(), Way::Mirror)
            .pull(Client::Ctr, SECRET, Some(BOB))
            .is_err()
    );
    for node in cluster.nodes() {
        let files = fs::read_dir(node.data())
            .unwrap()
            .map(|file| fs::read_to_string(file.unwrap().path()));
        let all = files.flatten().chain([node.log()]).collect::<String>();
        assert!(
            all.contains(SECRET)
                && registries
                    .secrets()
                    .iter()
                    .all(|secret| !all.contains(secret))
        );
    }
}
