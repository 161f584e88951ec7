//! `dfnode demo`, on a host that has only its loopback interface.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

/// Starts the demo as nobody, with variables that would break any node that obeyed them.
fn start(host: &Host, temporary: &Path, log: &str) -> Process {
    let mut command = host.command("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
    command.arg(temporary.with_file_name("dfnode")).arg("demo");
    command.env("TMPDIR", temporary);
    command.env("http_proxy", "http://127.0.0.1:1");
    command.env("DFNODE_JOIN_FILE", "/missing");
    Process::start(&mut command, &host.dir().join(log))
}

fn printed(host: &Host, program: &str, args: &[&str]) -> String {
    let mut command = host.command(program);
    command.args(args);
    Job::new(command)
        .run()
        .expect_success(program)
        .stdout
        .clone()
}

/// The word after `label`.
fn after<'a>(text: &'a str, label: &str) -> &'a str {
    let rest = text.split_once(label).unwrap().1;
    rest.split_whitespace().next().unwrap()
}

#[test]
fn the_demo_shares_and_leaves_nothing_behind() {
    let Some(_turn) = share_turn(&["setpriv", "curl", "ss"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let host = &lab.hosts()[0];
    host.set_link_up(false);
    let temporary = lab.dir().join("tmp");
    fs::create_dir(&temporary).unwrap();
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o1777)).unwrap();
    fs::copy(dfnode_path(), lab.dir().join("dfnode")).unwrap();
    let listening = || printed(host, "ss", &["-Hltun"]);

    let mut demo = start(host, &temporary, "demo.log");
    wait_until("the first crowd", || {
        assert!(demo.is_running(), "{}", demo.log());
        demo.log().contains("Ctrl-C")
    });
    let text = demo.log();
    assert_eq!(after(&text, "the hosts got"), "192.00", "{text}");
    // Starved nodes read some parts twice.
    let sent: f64 = after(&text, "the source sent").parse().unwrap();
    assert!((32.0..192.0).contains(&sent), "{text}");
    let sockets = listening();
    assert!(
        sockets.lines().all(|it| it.contains(" 127.0.0.1:")),
        "{sockets}"
    );
    let hosts = format!("{}api/v1/hosts", after(&text, "Console:"));
    let token = after(&text, "to sign in:");
    let hosts = printed(host, "curl", &["-sf", "--oauth2-bearer", token, &hosts]);
    assert_eq!(hosts.matches("\"peer\"").count(), 6, "{hosts}");

    demo.signal(Signal::INT);
    assert!(demo.wait().success(), "{}", demo.log());
    assert_eq!(listening(), "");
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);

    let mut killed = start(host, &temporary, "killed.log");
    wait_until("the nodes' start", || killed.log().contains("at once"));
    killed.kill();
    wait_until("the nodes' end", || listening().is_empty());
}
