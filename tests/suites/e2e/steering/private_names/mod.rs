//! No command, route, metric or file shows Bob the name of Alice's or root's private content, on any host.

mod content;
mod questions;

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::releases::Released;
use dfnode_tests::sizes::full;
use dfnode_tests::terminal::wait_for;
use serde_json::Value;

use self::content::{
    CACHED, ELSEWHERE, INSTALL, JOBS, MARK, PRELUDE, PUBLIC_FIRST, PUBLIC_LATER, RUNNING, UNCACHED,
    UNFINISHED_JOBS, marks,
};
use self::questions::PAGE;
use super::{json, ok, prepare, start, stop};

const ROOT: u32 = 0;
const ALICE: u32 = 1001;
const BOB: u32 = 1002;
const PROGRAMS: &[&str] = &["python3", "curl", "setpriv"];
/// Precedes each question in the output of a script.
const QUESTION: &str = "@@@ ";

fn shell(node: &Node<'_>, uid: u32, script: &str) -> Command {
    let mut command = node.host().command("setpriv");
    command.args([format!("--reuid={uid}"), format!("--regid={uid}")]);
    command.args([
        "--clear-groups",
        "env",
        "-i",
        "PATH=/usr/local/bin:/usr/bin:/bin",
    ]);
    command.arg(format!("HOME=/home/{uid}"));
    command.arg(format!("DFNODE_DATA={}", node.data().display()));
    command.args(["bash", "-ec", &format!("cd; {PRELUDE}{script}")]);
    command
}

fn run(node: &Node<'_>, uid: u32, script: &str) -> String {
    // One script starts hundreds of commands.
    let done = Job::new(shell(node, uid, script))
        .within(Duration::from_mins(5))
        .run();
    done.expect_success(script).stdout.clone()
}

/// Two hosts with users, and their source.
fn lab() -> (Lab, Process) {
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
    lab.add_private_root("", &[]);
    for host in lab.hosts() {
        host.configure(&format!("PROGRAM={}{INSTALL}", dfnode_path()));
    }
    let mut python = lab.source().command("python3");
    python.args(["-c", include_str!("source.py")]);
    let source = Process::start(&mut python, &lab.dir().join("source.log"));
    wait_for(|| source.log(), |log| log.contains("listening"));
    (lab, source)
}

fn settings(_: usize) -> String {
    "shared-mount = ['/nas']\nhub-upstream = 'http://source.test'".to_owned()
}

/// Brings the private content that outlasts a restart into the cluster. Returns the address of the secret share.
fn fill(cluster: &Cluster<'_>) -> String {
    let [first, second] = [0, 1].map(|at| &cluster.nodes()[at]);
    run(second, ROOT, PUBLIC_FIRST);
    let secret = run(first, ALICE, CACHED).trim().to_owned();
    run(first, BOB, PUBLIC_LATER);
    run(second, ROOT, &format!("SECRET='{secret}'{JOBS}"));
    wait_for_warnings(cluster);
    secret
}

fn wait_for_warnings(cluster: &Cluster<'_>) {
    for node in cluster.nodes() {
        node.wait_until_shown("status", "zq7-reason");
    }
}

fn restart(cluster: &mut Cluster<'_>) {
    for index in 0..2 {
        stop(cluster.node_mut(index));
        cluster.node_mut(index).set_program(dfnode_path().as_ref());
    }
    start(cluster, 2);
    wait_for_warnings(cluster);
}

/// The digest and the key in the address of a secret share.
fn parts_of(secret: &str) -> Vec<&str> {
    let words = secret.split(|it: char| !it.is_ascii_alphanumeric());
    let parts: Vec<_> = words.filter(|word| word.len() >= 16).collect();
    assert_eq!(parts.len(), 2, "{secret}");
    parts
}

/// The ids of the tasks, downloads and jobs that have a private name on this host.
fn private_ids(node: &Node<'_>, is_private: impl Fn(&str) -> bool) -> Vec<String> {
    let explained = marks(UNCACHED).filter_map(|mark| {
        let found = super::run(node, &["why", &mark, "--json"]).stdout;
        serde_json::from_str::<Value>(&found)
            .ok()?
            .get("download")
            .cloned()
    });
    let lists = [
        json(node, &["tasks"]),
        json(node, &["jobs"]),
        explained.collect(),
    ];
    let rows = lists.iter().flat_map(|list| list.as_array().unwrap());
    let id = |row: &Value| {
        row.get("task")
            .or_else(|| row.get("id"))
            .unwrap()
            .to_string()
            .replace('"', "")
    };
    let ids: BTreeSet<_> = rows
        .filter(|row| is_private(&row.to_string()))
        .map(id)
        .collect();
    ids.into_iter().collect()
}

/// Selects questions.
type Filter = fn(&str) -> bool;

/// The short form repeats only the questions about what a restart keeps.
fn after_restart(question: &str) -> bool {
    let words = [
        "tasks",
        "status",
        "content",
        "dfnode ls",
        "shares",
        "$FILES",
    ];
    full() || words.iter().any(|word| question.contains(word))
}

/// Has Bob question one host. Returns the private lines of the answers, each with its question.
fn leaks_on(node: &Node<'_>, secret: &str, is_asked: Filter) -> Vec<String> {
    let parts = parts_of(secret);
    // Some views shorten a digest.
    let is_private =
        |text: &str| text.contains(MARK) || parts.iter().any(|part| text.contains(&part[..12]));
    let ids = private_ids(node, is_private).into_iter();
    let (jobs, tasks): (Vec<_>, Vec<_>) = ids.partition(|id| id.parse::<u32>().is_ok());
    let openapi = run(node, BOB, &format!("curl -fsS {PAGE}/api/v1/openapi.json"));
    let mut questions = questions::routes(&serde_json::from_str(&openapi).unwrap());
    questions.push("grep -sah . $FILES".to_owned());
    let mut commands = questions::commands();
    // A wrongly allowed removal must not hide a name from the other commands.
    commands.sort_by_key(|line| line.starts_with("dfnode rm "));
    for line in commands {
        match line.rsplit_once(' ') {
            Some((start, "TASK")) => {
                questions.extend(tasks.iter().map(|id| format!("{start} {id}")));
            }
            Some((start, "JOB")) => questions.extend(jobs.iter().map(|id| format!("{start} {id}"))),
            _ => questions.push(line),
        }
    }
    questions.retain(|line| is_asked(line));
    let files = run(node, ROOT, "find $DFNODE_DATA -type f");
    // The node paces clients without a token, so the routes get only some ids.
    let ids = [&jobs[..1], &tasks[..2]].concat();
    let mut script = vec![format!("exec 2>&1; IDS={}; FILES='{files}'", ids.join(","))];
    script.extend(
        questions
            .iter()
            .map(|line| format!("echo '{QUESTION}{line}'; {line} || true")),
    );
    let (answers, mut leaks) = (run(node, BOB, &script.join("\n")), Vec::new());
    for answer in answers.split(QUESTION).skip(1) {
        let (question, answer) = answer.split_once('\n').unwrap();
        let is_malformed = answer
            .lines()
            .any(|line| line.starts_with("curl: ") || line.starts_with("For more information"));
        assert!(!is_malformed, "{question}: {answer}");
        let words = answer
            .split([' ', '"', '\n'])
            .filter(|word| is_private(word));
        let words: BTreeSet<_> = words.collect();
        leaks.extend(
            words
                .iter()
                .map(|word| format!("{}: {question}: {word}", node.host().name())),
        );
    }
    leaks
}

fn expect_no_leak(cluster: &Cluster<'_>, secret: &str, is_asked: Filter) {
    let leaks = thread::scope(|scope| {
        let hosts =
            [0, 1].map(|at| scope.spawn(move || leaks_on(&cluster.nodes()[at], secret, is_asked)));
        hosts.map(|host| host.join().unwrap()).concat()
    });
    assert!(leaks.is_empty(), "{leaks:#?}");
}

/// Waits until `views` show the user all of `names`.
fn expect_names(
    node: &Node<'_>,
    uid: u32,
    views: &str,
    names: impl IntoIterator<Item: AsRef<str>>,
) {
    let names: Vec<_> = names.into_iter().collect();
    let missing = || {
        let seen = run(node, uid, views);
        let missing = names
            .iter()
            .map(AsRef::as_ref)
            .filter(|name| !seen.contains(name));
        missing
            .map(|name| format!("user {uid} misses {name} in `{views}`"))
            .collect::<Vec<_>>()
            .join("\n")
    };
    wait_for(missing, str::is_empty);
}

/// Checks that the private names are there to be found, and that Bob could remove none.
fn expect_root_sees_all(node: &Node<'_>, secret: &str) {
    let names = marks(CACHED)
        .chain(marks(JOBS))
        .chain([parts_of(secret)[0].to_owned()]);
    expect_names(
        node,
        ROOT,
        "dfnode tasks --json; dfnode ls --json; dfnode status",
        names,
    );
}

fn expect_bob_sees_public_names(cluster: &Cluster<'_>) {
    let pinned = ["open-pin", "open-weights", "open-file"];
    expect_names(&cluster.nodes()[0], BOB, "dfnode jobs", ["open-pin"]);
    for view in [
        "dfnode tasks",
        "dfnode ls",
        &format!("curl -sS {PAGE}/api/v1/tasks"),
    ] {
        expect_names(&cluster.nodes()[0], BOB, view, pinned);
    }
    expect_names(
        &cluster.nodes()[0],
        BOB,
        "dfnode status",
        ["an operator has blocked it"],
    );
}

#[test]
fn nobody_else_finds_a_private_name() {
    let Some(_turn) = share_turn(PROGRAMS) else {
        return;
    };
    let (lab, _source) = lab();
    let mut cluster = prepare(&lab, settings);
    start(&mut cluster, 2);
    let secret = fill(&cluster);
    let [first, second] = [0, 1].map(|at| &cluster.nodes()[at]);
    run(first, ALICE, UNCACHED);
    run(second, ALICE, &format!("SECRET='{secret}'; {ELSEWHERE}"));
    // The source has refused Alice here, so she learns nothing of the first host's download or copy.
    let why = run(second, ALICE, "dfnode why $S/zq7-login/a --json");
    let why: Value = serde_json::from_str(&why).unwrap();
    assert!(
        why["host_count"] == 1 && why["download"]["length"].is_null(),
        "{why:#}"
    );
    assert_eq!(why["download"]["hosts"]["done"], 0, "{why:#}");
    run(first, ROOT, UNFINISHED_JOBS);
    let running = RUNNING.map(|line| {
        let mut command = shell(first, ALICE, &format!("log_in; exec {line}"));
        Process::start(&mut command, &lab.dir().join("running.log"))
    });
    let token = ok(first, &["access", "grant", "page", "--role", "viewer"]);
    let downloads = format!(
        "curl -sS --oauth2-bearer {} {PAGE}/api/v1/cluster/downloads?limit=100",
        token.trim()
    );
    let recent = [UNCACHED, UNFINISHED_JOBS]
        .into_iter()
        .chain(RUNNING)
        .flat_map(marks);
    expect_names(second, ROOT, &downloads, recent);

    expect_bob_sees_public_names(&cluster);
    expect_no_leak(&cluster, &secret, |_| true);
    expect_root_sees_all(first, &secret);
    for view in ["dfnode tasks", "dfnode ls"] {
        expect_names(first, ALICE, view, ["zq7-login", "zq7-copy", "zq7-twin"]);
    }

    drop(running);
    restart(&mut cluster);
    expect_bob_sees_public_names(&cluster);
    expect_no_leak(&cluster, &secret, after_restart);
    let first = &cluster.nodes()[0];
    assert!(!run(first, BOB, "dfnode rm --all 2>&1; dfnode rm --all --json").contains(MARK));
    expect_root_sees_all(first, &secret);
}

#[test]
fn an_upgrade_hides_the_cached_private_names() {
    let Some((_turn, released)) =
        share_turn(PROGRAMS).and_then(|turn| Some((turn, Released::find("2059bc71")?)))
    else {
        return;
    };
    let (lab, _source) = lab();
    let (mut cluster, program) = (prepare(&lab, settings), lab.dir().join("released"));
    fs::copy(released.program(), &program).unwrap();
    (0..2).for_each(|index| cluster.node_mut(index).set_program(&program));
    start(&mut cluster, 2);
    let secret = fill(&cluster);
    let shown = [
        "zq7-derived",
        "zq7-copy",
        "zq7-twin",
        "zq7-replica",
        "zq7-reason",
    ];
    expect_names(
        &cluster.nodes()[0],
        BOB,
        "dfnode tasks; dfnode status",
        shown,
    );

    restart(&mut cluster);
    expect_names(
        &cluster.nodes()[1],
        BOB,
        "dfnode ls",
        ["open-image", "open-model", "open-file"],
    );
    expect_no_leak(&cluster, &secret, after_restart);
    expect_root_sees_all(&cluster.nodes()[0], &secret);
}
