//! A multi-user host: users cannot read each other's data, and paths prepared by another user are not trusted.

use std::thread;
use std::time::Duration;

use dfnode_tests::files::sha256;
use dfnode_tests::lab::share_turn;
use dfnode_tests::servers::fault_source::content;
use dfnode_tests::shared_host::{DAEMON, ENDED, SharedHost};

/// The exit code of `dfnode get` when the source refuses.
const SOURCE_REFUSED: i32 = 3;

#[test]
fn paths_prepared_by_another_user_are_refused() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("plain?size=1000");
    // Bob cannot install a CA, but can plant all the files that root's node would use.
    host.run("bob", "dfnode ca install --data /scratch/dfnode");
    let traps =
        "umask 022; cd /scratch; dfnode key new > cluster.key; cp cluster.key dfnode; mkdir empty;
        cp dfnode/proxy-ca.crt ca.pem; echo 'open = true' > dfnode.toml; ln -s /home/bob link";
    host.ask("bob", traps);
    for user in ["root", "alice"] {
        for trap in [
            "dfnode ca install --data /scratch/dfnode",
            "dfnode run --data /scratch/dfnode",
            "dfnode run --data /scratch/empty",
            "dfnode run --data /scratch/link/new",
            "dfnode run --cluster-key /scratch/cluster.key",
            "dfnode run --config /scratch/dfnode.toml",
            &format!("dfnode get {url} -o got --cacert /scratch/ca.pem"),
            &format!("dfnode get {url} -o got --data /scratch/dfnode"),
        ] {
            host.expect_distrust(user, trap);
        }
    }
    assert_ne!(
        host.run(
            "root",
            "test -e /usr/local/share/ca-certificates/dfnode.crt"
        )
        .code,
        Some(0)
    );
    // Bob's node would get the callers' credentials.
    let node = "dfnode run --data /scratch/dfnode --no-mdns";
    let _node = host.start("bob", node, "/scratch/dfnode/dfnode.sock");
    let members = host.source.url("members?size=1000");
    let get = format!(
        "dfnode get {members} -o got -H 'Authorization: Bearer secret' --data /scratch/dfnode"
    );
    host.expect_distrust("alice", &get);
    host.expect_distrust("root", &get);
    assert_eq!(host.source.asked().len(), 0);
}

#[test]
fn volumes_and_mounted_secrets_are_trusted() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("plain?size=1000");
    // A world-writable volume, a volume owned by Alice, and a secret as Kubernetes mounts it.
    let folders = "mkdir -m 777 /empty-dir; mkdir /volume; chown alice /volume; mkdir -m 1777 /secret; cd /secret;
        mkdir ..2024; dfnode key new > ..2024/cluster.key; ln -s ..2024 ..data; ln -s ..data/cluster.key .";
    host.ask("root", folders);
    host.ask("alice", "mkdir df; dfnode key new > df/cluster.key");
    for (data, first) in [
        ("/empty-dir", "root"),
        ("/volume", "alice"),
        ("/home/alice/df", "alice"),
    ] {
        // Root can use the first user's keys, index and lock.
        host.ask(first, &format!("dfnode get {url} -o got --data {data}"));
        let again = format!("dfnode get {url} -o got --data {data} --no-source");
        host.ask("root", &again);
    }
    for user in ["root", "alice"] {
        host.ask(
            user,
            "dfnode config check --cluster-key /secret/cluster.key",
        );
        // A key from a pipe works, although it can be read only once.
        let run = "timeout 3 dfnode run --data pipe --cluster-key <(dfnode key new)";
        assert_eq!(host.run(user, run).code, Some(ENDED), "{user}");
    }
}

/// As in a pod whose containers have users of their own and one volume.
#[test]
fn another_users_node_serves_public_downloads_if_named() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let [public, private] =
        ["plain?size=1000", "members?size=1000"].map(|path| host.source.url(path));
    host.ask("root", "mkdir -m 777 /volume");
    host.ask("bob", "dfnode key new > /volume/cluster.key");
    let run = "dfnode run --data /volume --no-mdns";
    let _node = host.start("bob", run, "/volume/dfnode.sock");
    for user in ["root", "alice"] {
        let get = format!("dfnode get {public} -o got --log-level warn");
        for get in [
            format!("{get} --data /volume"),
            format!("DFNODE_DATA=/volume {get}"),
        ] {
            let done = host.run(user, &get);
            let warns = done.expect_success(&get).stderr.contains("belongs to user");
            assert!(warns, "{done:#?}");
        }
    }
    assert_eq!(host.source.asked_for("plain?size=1000").len(), 1);
    // A request with credentials is refused until the commands from the error message are run.
    let get =
        format!("dfnode get {private} -o got -H 'Authorization: Bearer secret' --data /volume");
    host.expect_distrust("alice", &get);
    let advice = host.run("alice", &get).stderr;
    let commands = advice.split('`').nth(1).unwrap_or_default();
    assert!(commands.ends_with("/volume"), "{advice}");
    host.ask("root", commands);
    host.ask("alice", &get);
}

#[test]
fn another_users_node_is_ignored_unless_named() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("members?size=1000");
    // Both have the same home.
    let home = "HOME=/scratch TMPDIR=/scratch";
    let folder = "/scratch/.local/share/dfnode";
    host.ask(
        "bob",
        &format!("umask 022; mkdir -p {folder}; dfnode key new > {folder}/cluster.key"),
    );
    let run = format!("env {home} dfnode run --no-mdns");
    let _node = host.start("bob", &run, &format!("{folder}/dfnode.sock"));
    for user in ["root", "alice"] {
        let get = format!("{home} dfnode get {url} -o got -H 'Authorization: Bearer secret'");
        host.ask(user, &get);
    }
}

#[test]
fn no_download_replaces_another_users_file() {
    let Some(_turn) = share_turn(&["useradd", "setfacl"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("plain?size=1000");
    host.ask("bob", "umask 0; touch /scratch/report");
    for user in ["root", "alice"] {
        let done = host.run(user, &format!("dfnode get {url} -o /scratch/report"));
        assert_ne!(done.code, Some(0), "{user}: {done:#?}");
        assert!(done.stderr.contains("belongs to user"), "{done:#?}");
        assert_eq!(host.ask("bob", "stat -c %U:%s /scratch/report"), "bob:0");
    }
    // The replaced file keeps its ACL.
    host.ask(
        "alice",
        "umask 077; touch report; setfacl -m u:bob:r report",
    );
    host.ask("alice", &format!("dfnode get {url} -o report"));
    assert_eq!(host.ask("bob", "cat /home/alice/report | wc -c"), "1000");
    assert_eq!(
        host.ask("alice", "getfacl -c report | grep group:"),
        "group::---"
    );
}

#[test]
fn a_temporary_node_serves_only_its_user() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("plain?size=1000");
    let get = format!("dfnode get {url} -o got --data df --linger 1m");
    let _node = host.start("alice", &get, "got");
    let data = "--data /home/alice/df";
    let done = host.run("bob", &format!("dfnode get {url} -o got {data}"));
    assert_ne!(done.code, Some(0), "{done:#?}");
    assert_ne!(
        host.run("bob", &format!("dfnode tasks {data}")).code,
        Some(0)
    );
    host.ask(
        "alice",
        &format!("dfnode get {url} -o again {data} --no-source"),
    );
    assert_eq!(host.source.asked().len(), 1);
}

#[test]
fn only_the_owner_can_read_the_index() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let url = host.source.url("plain?size=1000");
    let get = format!("dfnode get {url} -o got --data df --log-level warn");
    let index = "/home/alice/df/cache/index.redb";
    let warning = "other users of this host may read or change the cache";
    let first = host.run("alice", &get);
    assert!(
        !first.expect_success("get").stderr.contains(warning),
        "{first:#?}"
    );
    assert_eq!(host.ask("alice", &format!("stat -c %a {index}")), "600");
    // Simulate an earlier release's index in a folder that was made world-readable.
    host.ask("alice", &format!("chmod 644 {index}; chmod 755 df/cache"));
    host.ask("bob", &format!("cat {index} > /dev/null"));
    let again = host.run("alice", &get);
    let warnings = again.expect_success("get").stderr.matches(warning).count();
    assert_eq!(warnings, 1, "{again:#?}");
    assert_ne!(host.run("bob", &format!("cat {index}")).code, Some(0));
}

#[test]
fn secrets_in_files_are_on_no_command_line() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let files = "umask 077; echo 'machine source.test login alice password secret' > .netrc; cp .netrc passwords;
        echo 'Authorization: Bearer secret' > headers";
    host.ask("alice", files);
    for (number, credentials) in [
        "-n",
        "--netrc",
        "--netrc-file passwords",
        "--netrc-optional",
        "-H @headers",
        "-H @- < headers",
    ]
    .into_iter()
    .enumerate()
    {
        // The process lingers, so that Bob can read its command line.
        let url = host.source.url(&format!("members?size=1000&try={number}"));
        let get = format!("dfnode get '{url}' -o {number} --linger 1m {credentials}");
        let _get = host.start("alice", &get, &number.to_string());
        let processes = host.command_lines("bob");
        assert!(
            processes.contains(&url) && !processes.contains("secret"),
            "{processes}"
        );
    }
    // A password does not follow a redirect to another host.
    let url = host.source.url("elsewhere?size=1000");
    host.ask("alice", &format!("dfnode get {url} -o elsewhere -n"));
    let asked = host.source.asked_for("plain?size=1000");
    assert!(
        !asked.is_empty() && asked.iter().all(|asked| !asked.authorized),
        "{asked:#?}"
    );
}

#[test]
fn a_daemon_tells_its_hosts_users_apart() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let [public, private] = ["plain", "members"].map(|path| host.source.url(path));
    host.ask(
        "root",
        "mkdir /etc/dfnode; dfnode key new > /etc/dfnode/cluster.key",
    );
    let run = "dfnode run --no-mdns --log-level trace";
    let daemon = host.start("root", run, DAEMON);
    host.ask("alice", &format!("dfnode get {public} -o public"));
    let get = format!("dfnode get {private} -o private -H @-");
    host.ask(
        "alice",
        &format!("echo 'Authorization: Bearer secret' | {get}"),
    );
    for (user, sees) in [("alice", true), ("root", true), ("bob", false)] {
        let tasks = host.ask(user, "dfnode tasks --json");
        assert!(tasks.contains(&public), "{user}: {tasks}");
        assert_eq!(tasks.contains(&private), sees, "{user}: {tasks}");
    }
    let refused = host.run("bob", &format!("dfnode get {private} -o private"));
    assert_eq!(refused.code, Some(SOURCE_REFUSED), "{refused:#?}");
    let removal = format!("dfnode rm --cluster {public}");
    assert_ne!(host.run("bob", &removal).code, Some(0));
    host.ask("root", &removal);
    let modes = "cd /var/lib/dfnode; stat -c %a . cache node.key cache/* | sort -u";
    assert_eq!(host.ask("root", modes), "600\n700\n711");
    let log = daemon.log();
    assert!(log.contains("every user of this host may read the cluster key"));
    assert!(log.contains("DEBUG"), "{log}");
    let secret = "Bearer secret";
    let leaks: Vec<_> = log.lines().filter(|line| line.contains(secret)).collect();
    assert!(leaks.is_empty(), "{leaks:#?}");
    assert_ne!(
        host.run("root", &format!("grep -r '{secret}' /var/lib/dfnode"))
            .code,
        Some(0)
    );
}

#[test]
fn a_users_limit_slows_no_other_user() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    // The source needs twelve seconds for this file. At Alice's limit it takes over twelve minutes.
    let url = host.source.url("slow?size=15000000");
    let _daemon = host.start("root", "dfnode run --no-mdns", DAEMON);
    let get = format!("dfnode get {url} --timeout 30s -o got");
    let limited = format!("{get} --local-limit 20K");
    let mut alice = host.start("alice", &limited, DAEMON);
    host.wait_for_bytes(1);
    {
        let _bob = host.start("bob", &get, DAEMON);
        host.wait_for_bytes(2_000_000);
    }
    // Without Bob, Alice's limit applies again, except to data in flight.
    thread::sleep(Duration::from_millis(500));
    let before = host.done_bytes();
    thread::sleep(Duration::from_secs(2));
    let more = host.done_bytes() - before;
    assert!(more < 500_000, "{more} bytes in two seconds");
    assert!(alice.is_running(), "{}", alice.log());
    host.ask("bob", &get);
    let right = format!("{}  got", sha256(&content(0, 15_000_000)));
    assert_eq!(host.ask("bob", "sha256sum got"), right);
}
