//! A node whose cache and outputs share an ext4 that no other test syncs.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::cluster::{Cluster, DFNODE, Node, Options};
use crate::files::noise;
use crate::lab::{Job, Lab};
use crate::origin::Origin;
use crate::power::journal::Journal;

pub(crate) const PROGRAMS: &[&str] = &[
    "nginx",
    "curl",
    "mkfs.ext4",
    "python3",
    "nsenter",
    "setpriv",
    "setfacl",
];
/// Just large enough to be linked.
pub(crate) const LENGTH: usize = 68_000_000;
pub(crate) const ROOT: u32 = 0;
pub(crate) const USER: u32 = 4321;
const NAME: &str = "file.iso";
/// A download that the machine's load delays is rightly copied, so it is repeated.
const ATTEMPTS: u32 = 8;

/// The first node of a lab, its peers and a published file.
pub(crate) struct Lender<'lab> {
    pub(crate) cluster: Cluster<'lab>,
    pub(crate) disk: Journal,
    pub(crate) origin: Origin,
    pub(crate) content: Vec<u8>,
    pub(crate) url: String,
}

impl<'lab> Lender<'lab> {
    pub(crate) fn start(lab: &'lab Lab) -> Self {
        let (origin, content) = (Origin::start(lab.source()), noise(71, LENGTH));
        origin.publish(NAME, &content);
        let run = ["--cache-size", "500M", "--proxy-rule", "iso$"]
            .map(str::to_owned)
            .into();
        let mut cluster = Cluster::prepare(
            lab,
            &Options {
                run,
                env: Vec::new(),
            },
        );
        let disk = Journal::mount(&lab.dir().join("disk.img"), cluster.nodes()[0].data());
        let outputs = disk.path().join("outputs");
        fs::create_dir(&outputs).unwrap();
        fs::set_permissions(outputs, Permissions::from_mode(0o777)).unwrap();
        fs::set_permissions(lab.dir(), Permissions::from_mode(0o755)).unwrap();
        cluster.start_all();
        disk.write_back();
        let url = origin.url(NAME);
        Self {
            cluster,
            disk,
            origin,
            content,
            url,
        }
    }

    pub(crate) fn node(&self) -> &Node<'lab> {
        &self.cluster.nodes()[0]
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.disk.path().join("outputs").join(name)
    }

    /// Runs a script as `user` in the folder of outputs and the daemon's namespaces. It may call `get NAME`.
    pub(crate) fn shell(&self, user: u32, script: &str) -> Job {
        let pid = self.node().status().unwrap()["pid"].to_string();
        // The user may not be able to reach the program by its path.
        let mut command = std::process::Command::new("sh");
        command.args([
            "-c",
            r#"exec "$@" 9<"$0""#,
            DFNODE,
            "nsenter",
            "-m",
            "-n",
            "-t",
            &pid,
            "setpriv",
        ]);
        command.args([format!("--reuid={user}"), format!("--regid={user}")]);
        let get = r#"data=$0 url=$1; cd "$data/outputs"; umask 027
            get() { /proc/self/fd/9 get "$url" --data "$data" -o "$@"; }"#;
        command.args(["--clear-groups", "sh", "-ec", &format!("{get}\n{script}")]);
        command.arg(self.disk.path()).arg(&self.url);
        Job::new(command)
    }

    pub(crate) fn run(&self, user: u32, script: &str) {
        self.shell(user, script).run().expect_success(script);
    }

    /// Empties all caches and deletes all outputs.
    pub(crate) fn reset(&self) {
        for node in self.cluster.nodes() {
            crate::linked::wait_until("the file is removed", || {
                node.command(&["rm", &self.url]).output().unwrap();
                node.json("tasks").unwrap()[0].is_null()
            });
        }
        self.run(ROOT, "rm -rf ./*");
    }

    /// Downloads the file anew to the linked output `out`. Root does so from another mount namespace.
    pub(crate) fn lend(&self, user: u32) -> PathBuf {
        let out = self.path("out");
        for _ in 0..ATTEMPTS {
            self.reset();
            if user == ROOT {
                self.node().get(&self.url, &out).run().expect_success("get");
            } else {
                self.run(user, "get out");
            }
            self.expect_right(&out);
            if links(&out) == 2 {
                self.origin.forget();
                return out;
            }
        }
        panic!("the output is never linked:\n{}", self.node().log());
    }

    pub(crate) fn expect_right(&self, path: &Path) {
        let is_right = fs::read(path).unwrap() == self.content;
        assert!(
            is_right,
            "{} is wrong:\n{}",
            path.display(),
            self.node().log()
        );
    }

    /// The bytes that the source has sent since [`Self::lend`].
    pub(crate) fn read_again(&self) -> usize {
        self.origin.copies(NAME).body_bytes.try_into().unwrap()
    }

    /// Stops the daemon gracefully and starts `program`.
    pub(crate) fn restart(&mut self, program: &Path) {
        let node = self.cluster.node_mut(0);
        node.process().signal(rustix::process::Signal::TERM);
        node.process().wait();
        node.set_program(program);
        node.start_and_wait();
    }
}

pub(crate) fn links(path: &Path) -> u64 {
    fs::metadata(path).unwrap().nlink()
}
