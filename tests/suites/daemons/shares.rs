//! `dfnode share`, and `get` of what it has shared.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use dfnode_tests::files::{noise, tree};
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node, REFUSED};

const NAME: &str = "dfnode://team/model";
/// Long enough for a part of its own.
const LARGE: usize = 9_000_000;
const NOT_FOUND: Option<i32> = Some(4);
const NO_COPY: Option<i32> = Some(10);

fn share(node: &Node, args: &[&str]) -> String {
    let done = node.run(&[&["share"], args].concat());
    let printed = &done.expect_success("share").stdout;
    assert!(!done.stderr.contains("warning"), "{done:#?}");
    let [address] = printed.lines().collect::<Vec<_>>()[..] else {
        panic!("{printed}")
    };
    address.to_owned()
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
fn a_shared_folder_counts_by_its_files() {
    let cluster = Cluster::start(&[""; 2]);
    let [a, b] = cluster.each();
    let folder = a.path("folder");
    write_folder(Path::new(&folder));
    for files in [202, 203] {
        share(a, &[&folder, "--name", "team/model", "--copy", "--wait"]);
        for node in [a, b] {
            node.ok(&["get", NAME, "-o", &format!("got-{files}")]);
            assert_eq!(node.figure("files"), files);
            wait_until("the count in the list", || {
                node.json(&["ls"])["content"][0]["files"] == files
            });
        }
        fs::write(Path::new(&folder).join("extra"), "2").unwrap();
    }
}

#[test]
fn replicas_outlast_the_sharer() {
    let cluster = Cluster::prepare(&[""; 4]);
    let [_, sharer, _, new] = cluster.each();
    cluster.start_first(3);
    let [folder, file, empty] = ["folder", "file", "empty"].map(|name| sharer.path(name));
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
        sharer.figure("cache_bytes") < 1_000_000,
        "only small files are copied"
    );
    let short = sharer.run(&["share", &empty, "--name", "e", "--replicas", "3", "--wait"]);
    assert!(short.stderr.contains("only 3 of 4 hosts"), "{short:#?}");
    assert_eq!(short.code, Some(1));

    sharer.kill();
    new.start();
    new.wait_for_line(&["shares", "--json"], &["team/model"]);
    new.wait_for_line(&["jobs"], &["team/model", &addresses[0]]);
    let output = new.path("output");
    new.ok(&["get", NAME, "-o", &output]);
    assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
    assert_eq!(
        new.json(&["get", addresses[0].trim_end_matches('/'), "-o", &output])["unchanged"],
        true
    );
    for (address, original) in addresses[1..].iter().zip([file, empty]) {
        let output = new.path("one");
        new.ok(&["get", address, "-o", &output]);
        assert!(fs::read(output).unwrap() == fs::read(original).unwrap());
    }
}

#[test]
fn a_shared_file_goes_into_an_output_folder() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    fs::write(node.path("in"), "content").unwrap();
    node.ok(&["share", &node.path("in"), "--name", "team/model"]);
    for output in ["out/", "out"] {
        node.ok(&["get", NAME, "-o", output]);
        assert_eq!(fs::read(node.path("out/model")).unwrap(), b"content");
        fs::remove_file(node.path("out/model")).unwrap();
    }
}

#[test]
fn a_watcher_gets_each_version_whole() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, watcher] = cluster.each();
    let (folder, output, seen) = (sharer.path("in"), watcher.path("out"), watcher.path("seen"));
    let script = format!("echo $DFNODE_ADDRESS $(cat $DFNODE_OUTPUT/step) >> {seen}");
    let watching = watcher.spawn(&["get", NAME, "-o", &output, "--watch", "--exec", &script]);
    write_folder(Path::new(&folder));
    let (mut expected, mut addresses) = (Vec::new(), Vec::new());
    for step in 1..=4 {
        fs::write(format!("{folder}/step"), step.to_string()).unwrap();
        let before = watcher.figure("from_peers");
        addresses.push(share(sharer, &[&folder, "--name", "team/model"]));
        expected.push(format!("{} {step}", addresses[step - 1]));
        wait_until("the next version", || {
            fs::read_to_string(&seen).is_ok_and(|text| text.lines().eq(&expected))
        });
        assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
        let received = watcher.figure("from_peers") - before;
        assert!(
            step == 1 || received < 50_000,
            "{received}; {}",
            watching.log()
        );
    }
    fs::create_dir_all(sharer.path("unmounted/inner")).unwrap();
    let empty = sharer.run(&["share", "unmounted", "--name", "team/model"]);
    assert!(empty.stderr.contains("has no files"), "{empty:#?}");
    assert_eq!(empty.code, Some(2));
    let versions = watcher.json(&["shares", "team/model"]);
    let listed = versions.as_array().unwrap().iter();
    assert!(
        listed
            .map(|it| &it["address"])
            .eq(addresses[1..].iter().rev())
    );

    sharer.ok(&["unshare", "team/model"]);
    for node in [sharer, watcher] {
        wait_until("the removal", || node.tasks() == 0);
        assert_eq!(node.run(&["shares", "team/model"]).code, NOT_FOUND);
    }
    assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
}

#[test]
fn a_share_lasts_as_long_as_it_says() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, other] = cluster.each();
    let content = |number| noise(number, 600_000);
    let flags: [&[&str]; 5] = [&["--ttl", "1"], &[], &[], &["--copy"], &[]];
    let [brief, kept, deleted, copied, spoilt] = [0, 1, 2, 3, 4].map(|number| {
        let file = sharer.path(&number.to_string());
        fs::write(&file, content(number)).unwrap();
        let flags = flags[usize::try_from(number).unwrap()];
        share(sharer, &[&[file.as_str()], flags].concat())
    });
    assert_eq!(share(sharer, &[&sharer.path("1"), "--ttl", "1"]), kept);
    fs::rename(sharer.path("1"), sharer.path("renamed")).unwrap();
    fs::remove_file(sharer.path("2")).unwrap();
    for name in ["3", "4"] {
        let file = fs::File::options().write(true).open(sharer.path(name));
        file.unwrap().write_all_at(b"changed", 300_000).unwrap();
    }
    wait_until("the end of the brief one", || !sharer.has(&brief));
    sharer.run(&["rm", "--all"]);
    sharer.stop();
    sharer.start();
    sharer.wait_for_hosts(2);
    sharer.ok(&["preheat", &kept, "--wait"]);
    assert!(other.has(&kept));
    let output = other.path("output");
    for (address, number) in [(kept, 1), (deleted, 2), (copied, 3)] {
        other.ok(&["get", &address, "-o", &output]);
        assert!(fs::read(&output).unwrap() == content(number));
    }
    let failed = other.run(&["get", &spoilt, "-o", &other.path("spoilt")]);
    assert_eq!(failed.code, NO_COPY, "{failed:#?}");
    assert!(!Path::new(&other.path("spoilt")).exists());
}

#[test]
fn ending_or_blocking_one_share_spares_the_others() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (folder, output) = (node.path("in"), node.path("out"));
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
    node.ok(&["unshare", &secret]);
    node.ok(&["unshare", &public]);
    let unclear = node.run(&["unshare", &public]);
    assert!(unclear.stderr.contains("prod and staging"), "{unclear:#?}");
    node.ok(&["unshare", &public, "--name", "staging"]);
    let left = ["prod", "staging", &secret, &other].map(|it| node.run(&["shares", it]).code);
    assert_eq!(left, [Some(0), NOT_FOUND, NOT_FOUND, Some(0)]);

    node.ok(&["block", "dfnode://prod"]);
    for url in ["dfnode://prod", &public] {
        wait_until("the block", || {
            node.run(&["get", url, "--dry-run"]).code == REFUSED
        });
    }
    wait_until("only the list and pack of one secret share", || {
        node.tasks() == 2
    });
    node.ok(&["get", &other, "-o", &output]);
}

/// Starts hosts with an admin key. Returns that key's file, and the token of the operator bob.
fn start_with_operator(cluster: &Cluster) -> (String, String) {
    let first = &cluster.nodes[0];
    let admin = first.path("admin");
    let public = first.ok(&["access", "new-key", &admin]);
    for node in &cluster.nodes {
        node.configure(&format!("admin-key = ['{}']", public.trim()));
    }
    cluster.start_first(cluster.nodes.len());
    let grant = ["access", "grant", "bob", "--role", "operator"];
    let token = first.ok(&[&grant[..], &["--access-key", &admin]].concat());
    for node in &cluster.nodes {
        node.wait_for_line(&["access", "list"], &["bob"]);
    }
    (admin, token.trim().to_owned())
}

/// Shares a file on `owner` as `team/model`, and moves that name on `other`. Returns both addresses.
fn move_name(owner: &Node, other: &Node, token: &str) -> [String; 2] {
    fs::write(owner.path("file"), "the owner's").unwrap();
    fs::write(other.path("file"), "the operator's").unwrap();
    let first = share(owner, &["file", "--name", "team/model"]);
    other.wait_for_line(&["shares"], &[&first]);
    let moved = share(
        other,
        &["file", "--name", "team/model", "--access-key", token],
    );
    owner.wait_for_line(&["shares"], &[&moved]);
    [first, moved]
}

#[test]
fn discarding_a_key_undoes_its_moves() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [owner, other] = cluster.each();
    let (admin, token) = start_with_operator(&cluster);
    let [_, moved] = move_name(owner, other, &token);
    owner.wait_for_line(&["audit"], &["with key bob", &moved]);
    let told = owner.ok(&[
        "access",
        "revoke",
        "bob",
        "--discard",
        "--access-key",
        &admin,
    ]);
    let undone = format!("discarded: moved the name team/model to {moved}");
    assert!(told.contains(&undone), "{told}");
    for node in [owner, other] {
        wait_until("the owner's version", || {
            node.run(&["get", NAME, "-o", "-"]).stdout == "the owner's"
        });
    }
}

#[test]
fn discarding_a_key_revives_no_dropped_version() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [owner, other] = cluster.each();
    let (admin, token) = start_with_operator(&cluster);
    move_name(owner, other, &token);
    for file in ["2", "3"] {
        fs::write(other.path(file), file).unwrap();
        share(
            other,
            &[file, "--name", "team/model", "--access-key", &token],
        );
    }
    wait_until("the removal of the owner's files", || owner.tasks() == 0);
    owner.ok(&[
        "access",
        "revoke",
        "bob",
        "--discard",
        "--access-key",
        &admin,
    ]);
    wait_until("the end of all versions", || {
        owner.run(&["shares", NAME]).code == NOT_FOUND
    });
}

#[test]
fn a_reader_on_the_sharers_host_takes_no_cache() {
    for size in ["4M", "100M"] {
        let cluster = Cluster::start(&[format!("cache-size = '{size}'").as_str()]);
        let [node] = cluster.each();
        let (folder, content) = (node.path("in"), noise(1, LARGE));
        write_folder(Path::new(&folder));
        let address = share(node, &["in/weights"]);
        node.ok(&["get", &address, "-o", "whole"]);
        assert!(fs::read(node.path("whole")).unwrap() == content);
        node.ok(&["get", &address, "-o", "part", "--range", "70000-3000000"]);
        assert!(fs::read(node.path("part")).unwrap() == content[70_000..=3_000_000]);
        node.ok(&["get", &share(node, &["in"]), "-o", "out"]);
        assert_eq!(tree(Path::new(&node.path("out"))), tree(Path::new(&folder)));
        assert!(node.figure("cache_bytes") < 1_000_000, "{size}");
    }
}

#[test]
fn a_reader_on_the_sharers_host_gets_no_changed_byte() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    fs::write(node.path("file"), noise(1, 600_000)).unwrap();
    let address = share(node, &["file"]);
    let other = format!("sha256:{}", "0".repeat(64));
    let wrong = node.run(&["get", &address, "-o", "out", "--digest", &other]);
    assert!(wrong.stderr.contains(&other), "{wrong:#?}");
    let file = fs::File::options().write(true).open(node.path("file"));
    file.unwrap().write_all_at(b"changed", 500_000).unwrap();
    let failed = node.run(&["get", &address, "-o", "out"]);
    assert_eq!(failed.code, NO_COPY, "{failed:#?}");
    assert!(!Path::new(&node.path("out")).exists());
}

#[test]
fn a_blocked_name_spares_an_earlier_equal_share() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    fs::write(node.path("file"), "content").unwrap();
    let address = share(node, &["file"]);
    share(node, &["file", "--name", "team/model"]);
    node.ok(&["block", NAME]);
    wait_until("the block", || {
        node.run(&["get", NAME, "--dry-run"]).code == REFUSED
    });
    assert_eq!(node.ok(&["get", &address, "-o", "-"]), "content");
}

#[test]
fn has_knows_a_secret_share_by_its_whole_address() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, other] = cluster.each();
    fs::write(sharer.path("file"), "content").unwrap();
    let address = share(sharer, &["file", "--secret"]);
    other.wait_for_line(&["shares"], &["dfnode://blake3/"]);
    assert!(sharer.has(&address) && !other.has(&address));
    other.ok(&["get", &address, "-o", "out"]);
    assert!(other.has(&address));
}

#[test]
fn a_version_on_another_host_needs_an_operator_to_end() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [owner, other] = cluster.each();
    let (_, token) = start_with_operator(&cluster);
    let [own, _] = move_name(owner, other, &token);
    let refused = owner.run(&["unshare", NAME]);
    let is_told = refused.stderr.contains("was shared on another host");
    assert!(refused.code == REFUSED && is_told, "{refused:#?}");
    owner.ok(&["unshare", &own]);
    owner.ok(&["unshare", NAME, "--access-key", &token]);
    assert_eq!(owner.run(&["shares", NAME]).code, NOT_FOUND);
}

#[test]
fn a_block_covers_a_pinned_share_that_has_ended() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, other] = cluster.each();
    let folder = sharer.path("in");
    fs::create_dir(&folder).unwrap();
    fs::write(format!("{folder}/a"), "content").unwrap();
    let address = share(sharer, &[&folder, "--name", "team/model"]);
    sharer.ok(&["pin", NAME, "--hosts", "all", "--wait"]);
    sharer.ok(&["unshare", "team/model"]);
    wait_until("the end of the share", || {
        other.run(&["shares", "team/model"]).code == NOT_FOUND
    });
    let by_name = other.run(&["get", NAME, "--dry-run"]);
    let is_told = by_name.stderr.contains("only under its address");
    assert!(by_name.code == NOT_FOUND && is_told, "{by_name:#?}");
    other.ok(&["get", &address, "-o", &other.path("before")]);
    other.wait_until_idle();

    sharer.ok(&["block", NAME]);
    wait_until("the removal, in spite of the pin", || {
        sharer.tasks() + other.tasks() == 0
    });
    other.wait_for_line(&["jobs"], &["refuses it"]);
}

#[test]
fn a_shared_folder_is_counted_in_files() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    fs::create_dir(node.path("folder")).unwrap();
    for name in ["a", "b", "c", "d", "e"] {
        fs::write(node.path(&format!("folder/{name}")), name).unwrap();
    }
    let done = node.run(&["share", "folder", "--wait"]);
    assert!(done.stderr.contains("(5 files on host-0)"), "{done:#?}");
}

#[test]
fn patterns_select_what_is_shared() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    for (folder, name) in [("a/b", "model.pt"), ("a", "optimizer.pt"), ("logs", "out")] {
        fs::create_dir_all(node.path(&format!("in/{folder}"))).unwrap();
        fs::write(node.path(&format!("in/{folder}/{name}")), name).unwrap();
    }
    let address = node.ok(&[
        "share",
        "in",
        "--include=*.pt",
        "--exclude=optimizer.pt",
        "--exclude=./model.pt",
    ]);
    node.ok(&["get", address.trim(), "-o", "got"]);
    let found = ["got/a/b/model.pt", "got/a/optimizer.pt", "got/logs"]
        .map(|it| fs::exists(node.path(it)).unwrap());
    assert_eq!(found, [true, false, false]);
    node.ok(&[
        "get",
        &format!("{}a/b/model.pt", address.trim()),
        "-o",
        "one/",
    ]);
    assert_eq!(fs::read(node.path("one/model.pt")).unwrap(), b"model.pt");
    for flag in [
        "--exclude=in/logs/out",
        "--exclude=../logs",
        "--exclude={a, logs}",
    ] {
        assert_eq!(node.run(&["share", "in", flag]).code, Some(2), "{flag}");
    }
    for path in ["in", "in/logs/out"] {
        assert_eq!(node.run(&["share", path, "--include=none"]).code, Some(2));
    }
    symlink("../key", node.path("in/link")).unwrap();
    let done = node.run(&["share", "in", "-L", "--name=team/run", "--owner-key=key"]);
    assert!(done.stderr.contains("a link to the owner key"), "{done:#?}");
}

#[test]
fn a_file_out_of_reach_outlasts_a_restart() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [opened, kept] = ["opened", "kept"].map(|it| node.path(it));
    fs::write(&opened, noise(1, 100_000)).unwrap();
    let mut command = node.command(&["share", "/dev/stdin", "--name=team/model"]);
    command.stdin(fs::File::open(&opened).unwrap());
    // As in a home folder, the file exists, but the node cannot open it by its path. This holds for root too.
    fs::hard_link(&opened, kept).unwrap();
    fs::remove_file(opened).unwrap();
    let done = command.output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && !said.contains("warning"), "{said}");
    node.kill();
    node.start();
    assert!(node.get(NAME) == noise(1, 100_000));
}
