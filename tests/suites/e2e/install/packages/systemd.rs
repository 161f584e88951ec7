//! A real systemd as process 1 of a lab host.

use std::process::Command;
use std::thread;

use dfnode_tests::lab::{Job, Process};
use rustix::process::{Pid, Signal, kill_process};

use super::{Scene, run_script, shell};

/// A booted host. Dropping it ends all of its processes.
pub(super) struct Systemd {
    boot: Process,
    init: Pid,
}

impl Systemd {
    /// Boots the host of `scene`, with no service but the journal.
    pub(super) fn boot(scene: &Scene) -> Self {
        let host = &scene.lab.hosts()[0];
        let mut unshare = host.command("unshare");
        unshare.args(["--mount", "--cgroup", "env"]);
        let log = host.dir().join("boot.log");
        let boot = Process::start(&mut shell(unshare, include_str!("boot.sh")), &log);
        let init = scene.sh(&format!(
            "timeout 120 sh -c 'until test -S /run/systemd/private; do sleep 0.05; done' || {{ cat '{}'; false; }}
             cat /init.pid",
            log.display()
        ));
        let init = Pid::from_raw(init.parse().unwrap()).unwrap();
        let systemd = Self { boot, init };
        systemd.wait_until("systemctl start systemd-journald");
        systemd
    }

    /// Runs `script` as root; see [`run_script`].
    pub(super) fn sh(&self, script: &str) -> String {
        run_script(self.enter("env"), script)
    }

    /// Repeats the shell command `condition` until it succeeds.
    pub(super) fn wait_until(&self, condition: &str) {
        self.sh(&format!("set +x; until {condition}; do sleep 0.1; done"));
    }

    /// Returns a property of the service dfnode.
    pub(super) fn property(&self, name: &str) -> String {
        self.sh(&format!("systemctl show --value -p {name} dfnode"))
    }

    fn enter(&self, program: &str) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--target={}", self.init.as_raw_nonzero()));
        nsenter.args(["--mount", "--pid", "--net", "--uts", "--ipc", program]);
        nsenter
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", Job::new(self.enter("journalctl")).run().stdout);
        }
        if self.boot.is_running() && kill_process(self.init, Signal::KILL).is_ok() {
            // The script removes the control groups.
            self.boot.wait();
        }
    }
}
