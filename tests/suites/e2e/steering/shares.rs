//! `dfnode share`, and `get` of what it has shared.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, retrained, tree};
use dfnode_tests::lab::{Lab, Process, Shape, share_turn};
use dfnode_tests::shared_host::{DAEMON, SharedHost};
use dfnode_tests::wait::wait_until;

use super::{REFUSED, has, json, ok, prepare, run, start, stop, wait_for_hosts};

const NAME: &str = "dfnode://team/model";
/// Long enough for a part of its own.
const LARGE: usize = 9_000_000;
const NOT_FOUND: Option<i32> = Some(4);
const NO_COPY: Option<i32> = Some(10);

fn path(node: &Node<'_>, name: &str) -> String {
    node.host().dir().join(name).display().to_string()
}

fn share(node: &Node<'_>, args: &[&str]) -> String {
    let done = run(node, &[&["share"], args].concat());
    let printed = &done.expect_success("share").stdout;
    assert!(!done.stderr.contains("warning"), "{done:#?}");
    let [address] = printed.lines().collect::<Vec<_>>()[..] else {
        panic!("{printed}")
    };
    address.to_owned()
}

fn figure(node: &Node<'_>, name: &str) -> u64 {
    node.status().unwrap()[name].as_u64().unwrap()
}

fn write_folder(root: &Path) {
    fs::create_dir_all(root.join("bin/empty")).unwrap();
    fs::write(root.join("weights"), noise(1, LARGE)).unwrap();
    for number in 0..200 {
        let bytes = noise(number, 20 * usize::try_from(number).unwrap());
        fs::write(root.join(format!("bin/a \"{number}\"\n")), bytes).unwrap();
    }
    fs::write(root.join("step"), "1").unwrap();
    fs::set_permissions(root.join("weights"), fs::Permissions::from_mode(0o500)).unwrap();
    symlink("../weights", root.join("bin/link")).unwrap();
}

#[test]
fn replicas_outlast_the_sharer() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(4, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 3);
    let sharer = &cluster.nodes()[1];
    let [folder, file, empty] = ["folder", "file", "empty"].map(|name| path(sharer, name));
    write_folder(Path::new(&folder));
    fs::write(&file, noise(2, 1_000_000)).unwrap();
    fs::write(&empty, "").unwrap();
    let kept = ["--replicas", "2", "--wait"];
    let addresses = [
        share(
            sharer,
            &[&[&folder, "--name", "team/model"], &kept[..]].concat(),
        ),
        share(sharer, &[&[&file, "--secret"], &kept[..]].concat()),
        share(sharer, &[&[empty.as_str()], &kept[..]].concat()),
    ];
    assert!(
        figure(sharer, "cache_bytes") < 1_000_000,
        "only small files are copied"
    );
    let short = run(
        sharer,
        &["share", &empty, "--name", "e", "--replicas", "3", "--wait"],
    );
    assert!(short.stderr.contains("only 3 of 4 hosts"), "{short:#?}");
    assert_eq!(short.code, Some(1));

    cluster.node_mut(1).kill();
    cluster.node_mut(3).start_and_wait();
    let new = &cluster.nodes()[3];
    new.wait_until_printed(&["shares", "--json"], "team/model");
    let output = path(new, "output");
    ok(new, &["get", NAME, "-o", &output]);
    assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
    assert_eq!(
        json(
            new,
            &["get", addresses[0].trim_end_matches('/'), "-o", &output]
        )["unchanged"],
        true
    );
    for (address, original) in addresses[1..].iter().zip([file, empty]) {
        let output = path(new, "one");
        ok(new, &["get", address, "-o", &output]);
        assert!(fs::read(output).unwrap() == fs::read(original).unwrap());
    }
}

#[test]
fn a_watcher_gets_each_version_whole() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let [sharer, watcher] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let (folder, output, seen) = (
        path(sharer, "in"),
        path(watcher, "out"),
        path(watcher, "seen"),
    );
    let script = format!("echo $DFNODE_ADDRESS $(cat $DFNODE_OUTPUT/step) >> {seen}");
    let mut command = watcher.command(&["get", NAME, "-o", &output, "--watch", "--exec", &script]);
    let watching = Process::start(&mut command, &watcher.host().dir().join("watch.log"));
    write_folder(Path::new(&folder));
    let (mut expected, mut addresses) = (Vec::new(), Vec::new());
    for step in 1..=4 {
        fs::write(format!("{folder}/step"), step.to_string()).unwrap();
        let before = figure(watcher, "from_peers");
        addresses.push(share(sharer, &[&folder, "--name", "team/model"]));
        expected.push(format!("{} {step}", addresses[step - 1]));
        wait_until("the next version", || {
            fs::read_to_string(&seen).is_ok_and(|text| text.lines().eq(&expected))
        });
        assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
        let received = figure(watcher, "from_peers") - before;
        assert!(
            step == 1 || received < 50_000,
            "{received}; {}",
            watching.log()
        );
    }
    let versions = json(watcher, &["shares", "team/model"]);
    let listed = versions.as_array().unwrap().iter();
    assert!(
        listed
            .map(|it| &it["address"])
            .eq(addresses[1..].iter().rev())
    );

    ok(sharer, &["unshare", "team/model"]);
    for node in [sharer, watcher] {
        wait_until("the removal", || {
            json(node, &["tasks"]) == serde_json::json!([])
        });
        assert_eq!(run(node, &["shares", "team/model"]).code, NOT_FOUND);
    }
    assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
}

#[test]
fn a_names_next_version_travels_as_its_difference() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let [sharer, other] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let (folder, output) = (path(sharer, "in"), path(other, "out"));
    fs::create_dir(&folder).unwrap();
    let mut weights = noise(1, LARGE + 2_000_000);
    let (get, preheat) = (["get", NAME, "-o", &output], ["preheat", NAME, "--wait"]);
    for (step, way) in ["first", "get", "preheat", "replica"]
        .into_iter()
        .enumerate()
    {
        weights = retrained(&weights, step as u64);
        let (large, small) = weights.split_at(LARGE);
        for (name, bytes) in [("large", large), ("small", small)] {
            fs::write(path(sharer, "next"), bytes).unwrap();
            fs::rename(path(sharer, "next"), format!("{folder}/{name}")).unwrap();
        }
        let before = other.host().counters();
        let replicas = if way == "replica" { "1" } else { "0" };
        share(
            sharer,
            &[
                &folder,
                "--name",
                "team/model",
                "--replicas",
                replicas,
                "--wait",
            ],
        );
        if way == "preheat" {
            ok(sharer, &preheat);
        }
        ok(other, &get);
        assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
        let received = other.host().counters().since(before).received_bytes;
        assert_eq!(received < 1_500_000, way != "first", "{way}: {received}");
    }
}

#[test]
fn a_share_lasts_as_long_as_it_says() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let sharer = &cluster.nodes()[0];
    let content = |number| noise(number, 600_000);
    let flags: [&[&str]; 5] = [&["--ttl", "1"], &[], &[], &["--copy"], &[]];
    let [brief, kept, deleted, copied, spoilt] = [0, 1, 2, 3, 4].map(|number| {
        let file = path(sharer, &number.to_string());
        fs::write(&file, content(number)).unwrap();
        let flags = flags[usize::try_from(number).unwrap()];
        share(sharer, &[&[file.as_str()], flags].concat())
    });
    assert_eq!(share(sharer, &[&path(sharer, "1"), "--ttl", "1"]), kept);
    fs::rename(path(sharer, "1"), path(sharer, "renamed")).unwrap();
    fs::remove_file(path(sharer, "2")).unwrap();
    for name in ["3", "4"] {
        let file = fs::File::options().write(true).open(path(sharer, name));
        file.unwrap().write_all_at(b"changed", 300_000).unwrap();
    }
    wait_until("the end of the brief one", || !has(sharer, &brief));
    run(sharer, &["rm", "--all"]);
    stop(cluster.node_mut(0));
    cluster.node_mut(0).start_and_wait();
    let other = &cluster.nodes()[1];
    wait_for_hosts(&cluster.nodes()[0], 2);
    ok(&cluster.nodes()[0], &["preheat", &kept, "--wait"]);
    assert!(has(other, &kept));
    let output = path(other, "output");
    for (address, number) in [(kept, 1), (deleted, 2), (copied, 3)] {
        ok(other, &["get", &address, "-o", &output]);
        assert!(fs::read(&output).unwrap() == content(number));
    }
    let failed = run(other, &["get", &spoilt, "-o", &path(other, "spoilt")]);
    assert_eq!(failed.code, NO_COPY, "{failed:#?}");
    assert!(!Path::new(&path(other, "spoilt")).exists());
}

#[test]
fn ending_or_blocking_one_share_spares_the_others() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 1);
    let node = &cluster.nodes()[0];
    let (folder, output) = (path(node, "in"), path(node, "out"));
    fs::create_dir(&folder).unwrap();
    fs::write(format!("{folder}/a"), "content").unwrap();
    let flags: [&[&str]; 5] = [
        &["--name", "prod"],
        &["--name", "staging"],
        &[],
        &["--secret"],
        &["--secret"],
    ];
    let [public, _, _, secret, other] =
        flags.map(|flags| share(node, &[&[folder.as_str()], flags].concat()));
    ok(node, &["unshare", &secret]);
    ok(node, &["unshare", &public]);
    let unclear = run(node, &["unshare", &public]);
    assert!(unclear.stderr.contains("prod and staging"), "{unclear:#?}");
    ok(node, &["unshare", &public, "--name", "staging"]);
    let left = ["prod", "staging", &secret, &other].map(|it| run(node, &["shares", it]).code);
    assert_eq!(left, [Some(0), NOT_FOUND, NOT_FOUND, Some(0)]);

    ok(node, &["block", "dfnode://prod"]);
    for url in ["dfnode://prod", &public] {
        wait_until("the block", || {
            run(node, &["get", url, "--dry-run"]).code == REFUSED
        });
    }
    let count = || json(node, &["tasks"]).as_array().unwrap().len();
    wait_until("only the list and pack of one secret share", || {
        count() == 2
    });
    ok(node, &["get", &other, "-o", &output]);
}

#[test]
fn users_share_and_move_only_their_own() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let _daemon = host.start("root", "dfnode run --no-mdns", DAEMON);
    wait_until("steering", || {
        host.run("bob", "dfnode shares").code == Some(0)
    });
    host.ask("alice", "umask 077; echo one > model; echo private > diary");
    host.ask(
        "bob",
        "echo two > model; mkdir links; ln -s /home/alice/diary links/diary",
    );
    for attempt in ["/home/alice/diary", "links", "links --follow-links"] {
        let done = host.run("bob", &format!("dfnode share {attempt}"));
        assert_eq!((done.code, &*done.stdout), (Some(2), ""), "{done:#?}");
    }
    host.ask("alice", "dfnode share model --name team/model");
    for attempt in ["share model --name team/model", "unshare team/model"] {
        let done = host.run("bob", &format!("dfnode {attempt}"));
        assert!(
            done.code == REFUSED && done.stderr.contains("belongs to user"),
            "{done:#?}"
        );
    }
    let read = format!("dfnode get -o - {NAME}");
    assert_eq!(host.ask("bob", &read), "one");
    host.ask("root", "dfnode share /home/bob/model --name team/model");
    assert_eq!(host.ask("bob", &read), "two");
    host.ask("alice", "dfnode share model --name team/model");
    assert_eq!(host.ask("bob", &read), "one");

    let secret = host.ask("alice", "dfnode share diary --secret");
    let (bare, key) = secret.split_once("?key=").unwrap();
    assert_eq!(
        host.ask("alice", &format!("dfnode get -o - '{secret}'")),
        "private"
    );
    let shown = "dfnode shares --json; dfnode tasks --json; dfnode status --json";
    assert!(!host.ask("bob", shown).contains(bare));
    assert!(
        !host
            .ask("root", &format!("{shown}; dfnode audit"))
            .contains(key)
    );
    assert_eq!(
        host.run("bob", &format!("dfnode get -o - {bare}")).code,
        NO_COPY
    );
    assert_eq!(
        host.run("bob", &format!("dfnode unshare {bare}")).code,
        NOT_FOUND
    );
    assert_eq!(
        host.ask("bob", &format!("dfnode get -o - '{secret}'")),
        "private"
    );
}
