//! A lab host with several users.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::binary::dfnode_path;
use crate::lab::{Finished, Host, Job, Lab, Process, Shape};
use crate::servers::fault_source::{FaultSource, OTHER_NAME};

/// Creates the users and a world-writable folder, and installs dfnode.
const SET_UP: &str = r#"
set -eu
touch /usr/local/bin/dfnode
mount --bind "$1" /usr/local/bin/dfnode
mkdir -m 1777 /scratch
for user in alice bob; do
    useradd --create-home $user
    chmod 711 /home/$user
done
"#;

/// The exit code of `timeout` when the command timed out.
pub const ENDED: i32 = 124;

/// The control socket of root's daemon.
pub const DAEMON: &str = "/var/lib/dfnode/dfnode.sock";

/// A host with root, Alice and Bob, and a source.
pub struct SharedHost {
    pub source: FaultSource,
    lab: Lab,
}

impl SharedHost {
    pub fn new() -> Self {
        let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        lab.add_private_root("", &[OTHER_NAME]);
        let mut set_up = lab.hosts()[0].command("sh");
        set_up.args(["-c", SET_UP, "sh", dfnode_path()]);
        Job::new(set_up).run().expect_success("users");
        Self {
            source: FaultSource::start(lab.source()),
            lab,
        }
    }

    pub fn host(&self) -> &Host {
        &self.lab.hosts()[0]
    }

    /// Returns a command that runs `script` as `user` in that user's home folder.
    pub fn shell(&self, user: &str, script: &str) -> std::process::Command {
        let mut command = self.host().command("setpriv");
        command.arg(format!("--reuid={user}"));
        command.arg(format!("--regid={user}"));
        command.args(["--init-groups", "--reset-env", "bash", "-c"]);
        command.arg(format!("cd; {script}"));
        command
    }

    pub fn run(&self, user: &str, script: &str) -> Finished {
        Job::new(self.shell(user, script)).run()
    }

    /// Returns the output of `script`. Panics if it fails.
    pub fn ask(&self, user: &str, script: &str) -> String {
        let done = self.run(user, script);
        done.expect_success(script);
        done.stdout.trim().to_owned()
    }

    /// Panics unless `script` fails with the message that a path belongs to Bob.
    pub fn expect_distrust(&self, user: &str, script: &str) {
        let done = self.run(user, &format!("timeout 10 {script}"));
        assert!(
            !matches!(done.code, Some(0 | ENDED)),
            "{user}: {script}: {done:#?}"
        );
        let bob = self.ask("bob", "id -u");
        let expected = format!("belongs to user {bob}");
        assert!(
            done.stderr.contains(&expected),
            "{user}: {script}: {done:#?}"
        );
    }

    /// Starts a background process, and waits until `user` can see the path `sign`.
    pub fn start(&self, user: &str, script: &str, sign: &str) -> Process {
        let log = self.host().dir().join(format!("{user}.log"));
        let mut process = Process::start(&mut self.shell(user, &format!("exec {script}")), &log);
        let give_up = Instant::now() + Duration::from_secs(20);
        while self.run(user, &format!("test -e {sign}")).code != Some(0) {
            assert!(
                process.is_running() && Instant::now() < give_up,
                "{}",
                process.log()
            );
            thread::sleep(Duration::from_millis(20));
        }
        process
    }

    /// The command lines of this host's processes, as `user` reads them. `/proc` also lists those of other tests.
    pub fn command_lines(&self, user: &str) -> String {
        let list = "for process in /proc/[0-9]*; do
            if [ $process/ns/net -ef /proc/self/ns/net ]; then printf '%s ' $process/cmdline; fi
        done";
        let files = self.ask("root", list);
        self.ask(user, &format!("cat {files} | tr '\\0' ' '"))
    }

    /// How many bytes the daemon has of its only task.
    pub fn done_bytes(&self) -> u64 {
        let tasks: Value = serde_json::from_str(&self.ask("root", "dfnode tasks --json")).unwrap();
        tasks[0]["done"].as_u64().unwrap_or(0)
    }

    pub fn wait_for_bytes(&self, bytes: u64) {
        let give_up = Instant::now() + Duration::from_secs(20);
        while self.done_bytes() < bytes {
            assert!(Instant::now() < give_up, "{} bytes", self.done_bytes());
            thread::sleep(Duration::from_millis(50));
        }
    }
}
