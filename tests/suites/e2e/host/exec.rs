//! `dfnode exec` and `dfnode env`, with a real daemon on loopback.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dfnode_tests::lab::{Finished, Job, Process};
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;
use tempfile::TempDir;

use super::daemon::{Daemon, dfnode};

const RUN: &str = "run --open --no-mdns --listen=127.0.0.1:0 --advertise=127.0.0.1 --proxy=127.0.0.1:0 --status=off";

fn exec(folder: &TempDir, script: &str) -> Command {
    let mut command = dfnode(folder, "exec");
    command.args(["--", "/bin/sh", "-c", script]);
    command
}

fn run(mut command: Command, variables: &[(&str, &str)]) -> Finished {
    command.envs(variables.iter().copied());
    Job::new(command).run()
}

#[test]
fn without_a_node_the_program_runs_unchanged() {
    let folder = TempDir::new().unwrap();
    let ran = run(exec(&folder, "echo $HF_ENDPOINT$https_proxy; exit 7"), &[]);
    assert_eq!((ran.code, &*ran.stdout), (Some(7), "\n"));
    assert!(ran.stderr.contains("no node runs here"), "{}", ran.stderr);
    let printed = run(dfnode(&folder, "env"), &[]);
    assert_eq!((printed.code, &*printed.stdout), (Some(0), ""));
    let pod = run(dfnode(&folder, "env --format pod"), &[]).stdout;
    assert!(pod.contains("\"http://dfnode-proxy.kube-system:65003/hf\""));
}

#[test]
fn the_users_own_settings_stay_in_force() {
    let daemon = Daemon::start("packages = true");
    let (folder, proxy) = (&daemon.folder, daemon.addr("proxy"));
    let authority = fs::read_to_string(folder.path().join("data/proxy-ca.crt")).unwrap();
    let certificate = "-----BEGIN CERTIFICATE-----\nmine\n-----END CERTIFICATE-----\n";
    fs::write(folder.path().join("own.pem"), certificate).unwrap();
    let own = [
        ("HF_ENDPOINT", "https://other.invalid"),
        ("AWS_CA_BUNDLE", "own.pem"),
        ("MAMBA_SSL_VERIFY", "false"),
        ("NO_PROXY", "mine.invalid"),
    ];
    let script = "echo $HF_ENDPOINT $MODELSCOPE_ENDPOINT $HTTPS_PROXY $MAMBA_SSL_VERIFY ${no_proxy%%,127*}; \
        /bin/cat $AWS_CA_BUNDLE";
    let expected = format!(
        "https://other.invalid http://{proxy}/modelscope http://{proxy} false mine.invalid,localhost\n\
         {certificate}{authority}"
    );
    let ran = run(exec(folder, script), &own);
    assert_eq!(ran.stdout, expected);
    assert!(ran.stderr.contains("--hub-upstream"), "{}", ran.stderr);

    let lines = run(dfnode(folder, "env"), &own).stdout;
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().args(["-c", &(lines + script)]);
    assert_eq!(run(shell, &own).stdout, expected);

    let other = [("https_proxy", "http://other.invalid:3128")];
    let ran = run(exec(folder, "echo $https_proxy$HF_ENDPOINT"), &other);
    assert_eq!(ran.stdout, "http://other.invalid:3128\n");
    assert!(ran.stderr.contains("--upstream-proxy"), "{}", ran.stderr);
}

#[test]
fn signals_and_exit_codes_are_the_programs() {
    let daemon = Daemon::start("");
    let folder = &daemon.folder;
    assert_eq!(run(exec(folder, "kill -9 $$"), &[]).code, Some(137));
    let mut missing = dfnode(folder, "exec");
    missing.args(["--", "/no/such/program"]);
    assert_eq!(run(missing, &[]).code, Some(127));

    let script = "trap 'exit 5' TERM; echo ready; while :; do /bin/sleep 0.1; done";
    let mut process = Process::start(&mut exec(folder, script), &folder.path().join("exec.log"));
    wait_until("the program's start", || process.log().contains("ready"));
    // dfnode installs its handlers just after it has started the program.
    wait_until("the handler", || {
        let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = u64::from_str_radix(caught.unwrap().trim(), 16).unwrap();
        caught & (1 << (Signal::TERM.as_raw() - 1)) != 0
    });
    process.signal(Signal::TERM);
    assert_eq!(process.wait().code(), Some(5));
    assert!(process.log().contains("dfnode: the proxy shared nothing"));
}

#[test]
fn a_daemon_that_is_starting_is_used() {
    let folder = TempDir::new().unwrap();
    let _daemon = Process::start(&mut dfnode(&folder, RUN), &folder.path().join("log"));
    let ran = run(exec(&folder, "echo $HF_ENDPOINT"), &[]);
    assert!(ran.stdout.ends_with("/hf\n"), "{}", ran.stderr);
}

#[test]
fn tasks_keep_one_node_until_the_last_ends() {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name);
    let task = |name: &str| {
        let script = format!(
            "echo proxy=$HF_ENDPOINT; until [ -e {name}.end ] || [ ! -e {name} ]; do /bin/sleep 0.1; done"
        );
        let mut command = exec(&folder, &script);
        command.envs([
            ("DFNODE_OPEN", "true"),
            ("DFNODE_NO_MDNS", "true"),
            ("DFNODE_LISTEN", "127.0.0.1:0"),
            ("DFNODE_ADVERTISE", "127.0.0.1"),
        ]);
        let process = Process::start(&mut command, &path(name));
        wait_until("the program's start", || process.log().contains("/hf\n"));
        process
    };
    let (mut first, mut second) = (task("first"), task("second"));
    let log = first.log();
    let (_, rest) = log.split_once("proxy=http://").unwrap();
    let (proxy, _) = rest.split_once('/').unwrap();
    assert!(second.log().contains(proxy), "{}", second.log());

    fs::write(path("first.end"), "").unwrap();
    assert!(first.wait().success(), "a script may wait for it");
    wait_until("the takeover", || TcpStream::connect(proxy).is_ok());

    let mut third = task("third");
    third.signal(Signal::STOP);
    second.kill();
    assert!(TcpListener::bind(proxy).is_err(), "the port is free");
    let mut late = task("late");
    assert!(late.log().contains(proxy), "{}", late.log());
    third.signal(Signal::CONT);
    for end in ["second.end", "third.end", "late.end"] {
        fs::write(path(end), "").unwrap();
    }
    assert!(third.wait().success() && late.wait().success());
    assert_eq!(fs::read_dir(path("data")).unwrap().count(), 0);
}

#[test]
fn a_daemon_avoids_another_hosts_home_folder() {
    let folder = TempDir::new().unwrap();
    let program = folder.path().join("dfnode");
    let is_root = rustix::process::geteuid().is_root();
    // Root has no folder in its home, and another user may not reach the program's.
    let mut copy = Command::new("cp");
    copy.arg(dfnode_tests::binary::dfnode_path()).arg(&program);
    run(copy, &[]).expect_success("cp");
    let user = if is_root {
        4322
    } else {
        rustix::process::geteuid().as_raw()
    };
    std::os::unix::fs::chown(&folder, Some(user), None).unwrap();
    let command = |words: &str| {
        let mut command = Command::new(&program);
        command
            .env_clear()
            .uid(user)
            .current_dir(&folder)
            .args(words.split(' '));
        command.envs(["HOME", "TMPDIR"].map(|name| (name, folder.path())));
        command
    };
    let start = |log: &str| {
        let process = Process::start(&mut command(RUN), &folder.path().join(log));
        wait_until("the start", || process.log().contains("serving"));
        process
    };
    let _first = start("first");
    // Other hosts see a node's lock, but cannot reach its socket.
    let data = folder.path().join(".local/share/dfnode");
    fs::write(data.join("cache/lock"), "1\nanother").unwrap();
    fs::remove_file(data.join("dfnode.sock")).unwrap();
    let _second = start("second");
    run(command("hosts"), &[]).expect_success("hosts");
}
