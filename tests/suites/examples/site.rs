//! The lab of a page: three hosts and the servers' host, each with a private root that `lab/prepare` furnishes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Host, Job, Lab, Shape, run_all};
use dfnode_tests::registries::Authority;
use dfnode_tests::stores::tool;

use crate::markdown::repository;
use crate::shell::{self, Shell};

/// The programs that the scripts in `lab/` and the pages need.
#[rustfmt::skip]
pub(crate) const PROGRAMS: [&str; 13] = [
    "nginx", "docker-registry", "dockerd", "docker", "containerd", "curl", "jq", "openssl", "python3", "setpriv", "sudo",
    "iptables", "ip6tables",
];
/// The names of the servers' host. A lab has no route to the outside, so the public names too lead only there.
#[rustfmt::skip]
const NAMES: [&str; 9] = [
    "example.org", "registry.example", "private.example", "registry-1.docker.io", "huggingface.co", "cdn.huggingface.co",
    "s3.example", "pypi.org", "files.pythonhosted.org",
];
/// The parts of the checkout that the hosts get. A private root shows only the machine's root file system.
#[rustfmt::skip]
const COPIED: [&str; 6] = [
    "docs/guides", "charts", "packaging/systemd", "tests/suites/examples/lab", "tests/src/stores/stand_in.py",
    "tests/src/tools/publish.py",
];
/// How many lines of each node's log a failure shows.
const LOG_LINES: usize = 5;

pub(crate) struct Site {
    /// By their prompts.
    shells: BTreeMap<String, Shell>,
    lab: Lab,
}

impl Site {
    pub(crate) fn new() -> Self {
        let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
        fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
        let authority = Authority::create(&lab.dir().join("certificates"));
        authority.identify("servers", &NAMES, &[]);
        lab.add_private_root(&authority.pem(), &NAMES);

        let copy = lab.dir().join("repository");
        fs::create_dir(&copy).unwrap();
        let mut cp = Command::new("cp");
        cp.current_dir(repository()).args(["-r", "--parents"]);
        cp.args(COPIED).arg(&copy);
        Job::new(cp).run().expect_success("cp");

        let prepare = |host: &Host| {
            let mut script = host.command(copy.join("tests/suites/examples/lab/prepare"));
            script.arg(lab.dir()).arg(host.dir());
            script.arg(dfnode_path()).arg(tool(""));
            Job::new(script)
        };
        for done in run_all(
            lab.hosts()
                .iter()
                .chain([lab.source()])
                .map(prepare)
                .collect(),
        ) {
            done.expect_success("prepare");
        }
        Self {
            shells: BTreeMap::new(),
            lab,
        }
    }

    /// Returns the shell behind `prompt`: `$` is an ordinary user's, and `#` is root's.
    pub(crate) fn shell(&mut self, prompt: &str) -> &mut Shell {
        let (name, sign) = prompt.split_at(prompt.len() - 1);
        let host = self.lab.hosts().iter().find(|host| host.name() == name);
        let host = host.unwrap_or_else(|| self.lab.source());
        let user = if sign == "#" { "root" } else { "alice" };
        let entry = self.shells.entry(prompt.to_owned());
        entry.or_insert_with(|| Shell::open(host, user))
    }

    /// The last lines that each host's service has logged.
    pub(crate) fn ends_of_logs(&self) -> String {
        let mut lines = Vec::new();
        for host in self.lab.hosts() {
            let log = shell::read(&host.dir().join("dfnode.log"));
            let older = log.lines().count().saturating_sub(LOG_LINES);
            let last = log.lines().skip(older);
            lines.extend(last.map(|line| format!("  log of {}: {line}", host.name())));
        }
        lines.join("\n")
    }
}
