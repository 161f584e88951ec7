//! Sees whether this host's engines can have learnt to trust the certificate authority.
//!
//! Trying an engine again too early fails a pull. Its daemon reads the system's trust store only once, so the store must
//! have the authority and the daemon must have restarted.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::bypass::Bypass;
use crate::origin::{Authority, Scheme};

/// These have a folder for each registry with a certificate authority of its own.
const REGISTRY_FOLDERS: [&str; 3] = [
    "etc/docker/certs.d",
    "etc/containers/certs.d",
    "etc/containerd/certs.d",
];
/// All engines are Go programs, which trust these files and every file in these folders.
const BUNDLES: [&str; 4] = [
    "etc/ssl/certs/ca-certificates.crt",
    "etc/ssl/ca-bundle.pem",
    "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "etc/ssl/cert.pem",
];
const FOLDERS: [&str; 2] = ["etc/ssl/certs", "etc/pki/tls/certs"];
/// Each daemon, with a file that root's makes when it starts. The packaged service cannot see other users' processes.
const DAEMONS: [(&str, &str); 3] = [
    ("dockerd", "run/docker.pid"),
    ("containerd", "run/containerd/containerd.sock"),
    ("crio", "run/crio/crio.sock"),
];
/// The position of `starttime` after the name in `/proc/PID/stat`.
const START_FIELD: usize = 19;

/// What decides whether one user's engines trust the authority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HostTrust {
    /// Whether the system's trust store has it.
    pub(crate) is_installed: bool,
    /// The last start of a daemon, in ticks since the boot.
    newest_process: Option<u64>,
    newest_file: Option<SystemTime>,
}

impl HostTrust {
    /// Reads the files under `root`, and blocks meanwhile.
    pub(crate) fn read(root: &Path, user: u32, pem: &str) -> Self {
        let compact = |text: &str| text.lines().map(str::trim).collect::<String>();
        let wanted = compact(pem);
        let has_it =
            |path: PathBuf| fs::read_to_string(path).is_ok_and(|it| compact(&it).contains(&wanted));
        let bundles = BUNDLES.iter().map(|it| root.join(it));
        let singles = FOLDERS.iter().flat_map(|it| entries(&root.join(it)));
        Self {
            is_installed: bundles.chain(singles).any(has_it),
            ..Self::of_daemons(root, user)
        }
    }

    /// The same while there is no authority.
    pub(crate) fn of_daemons(root: &Path, user: u32) -> Self {
        let made = |file: &str| fs::metadata(root.join(file)).ok()?.modified().ok();
        let files = DAEMONS.iter().filter_map(|(_, file)| made(file));
        let processes = entries(&root.join("proc"));
        Self {
            is_installed: false,
            newest_process: processes.filter_map(|it| daemon_start(&it, user)).max(),
            newest_file: files.max().filter(|_| user == 0),
        }
    }

    /// Whether an engine that distrusted the authority `before` should trust it by now.
    pub(crate) fn has_mended(self, before: Self) -> bool {
        let has_restarted =
            self.newest_process > before.newest_process || self.newest_file > before.newest_file;
        // podman and skopeo read the store each time.
        self.is_installed && (has_restarted || !(before.is_installed || self.has_daemon()))
    }

    pub(crate) const fn has_daemon(self) -> bool {
        self.newest_process.is_some() || self.newest_file.is_some()
    }

    /// What an engine that distrusts the authority needs next.
    pub(crate) const fn missing_step(self) -> Bypass {
        if self.is_installed {
            Bypass::NotRestarted
        } else {
            Bypass::NotInstalled
        }
    }
}

/// Whether an engine has a certificate authority for `server`, or a folder for it that the node cannot read. It blocks.
pub(crate) fn is_private_registry(root: &Path, server: &Authority) -> bool {
    let short = (server.port() == Scheme::Https.port()).then(|| server.host().to_owned());
    let is_authority = |file: PathBuf| file.extension().is_some_and(|end| end == "crt");
    short.into_iter().chain([server.to_string()]).any(|name| {
        REGISTRY_FOLDERS.iter().any(|it| {
            let folder = root.join(it).join(&name);
            folder.is_dir()
                && (fs::read_dir(&folder).is_err() || entries(&folder).any(is_authority))
        })
    })
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let found = fs::read_dir(folder).into_iter().flatten();
    found.filter_map(|entry| Some(entry.ok()?.path()))
}

/// When a process started, if it is a daemon of `user` in this network namespace.
fn daemon_start(process: &Path, user: u32) -> Option<u64> {
    fs::metadata(process).ok().filter(|it| it.uid() == user)?;
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    DAEMONS.iter().find(|(daemon, _)| *daemon == name)?;
    // Unlike `ns/net`, this file identifies the namespace to every user.
    let network = |it: &Path| fs::metadata(it.join("net/dev")).ok().map(|it| it.ino());
    let ticks = fields.split_whitespace().nth(START_FIELD)?.parse().ok()?;
    (network(process) == network(&process.with_file_name("self"))).then_some(ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }

    #[test]
    fn a_daemon_needs_the_store_and_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let (root, user) = (folder.path(), rustix::process::geteuid().as_raw());
        let start = |name: &str, at: u32| {
            let stat = format!("{at} ({name}) {}{at} 0", "0 ".repeat(START_FIELD));
            write(root, &format!("proc/{at}/stat"), &stat);
            HostTrust::read(root, user, "own")
        };
        let (first, second) = (start("dockerd", 1), start("dockerd", 2));
        assert!(!second.has_mended(first));
        write(root, "etc/ssl/certs/dfnode.crt", "own");
        assert!(!start("bash", 3).has_mended(second));
        assert!(start("dockerd", 4).has_mended(second));
    }

    #[test]
    fn a_hidden_daemon_is_seen_by_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let read = |user| HostTrust::read(folder.path(), user, "own");
        write(folder.path(), BUNDLES[0], "other\nown\n");
        let before = read(0);
        assert!(before.has_mended(HostTrust::default()) && !before.has_mended(before));
        write(folder.path(), "run/docker.pid", "1");
        assert!(read(0).has_mended(before) && !read(1).has_mended(before));
    }

    #[test]
    fn an_engines_certificate_marks_a_registry() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "etc/docker/certs.d/own/ca.crt", "");
        write(folder.path(), "etc/docker/certs.d/plain/hosts.toml", "");
        for name in ["own", "own:5000", "plain", "other"] {
            let server = Authority::parse(name, Some(443)).unwrap();
            assert_eq!(is_private_registry(folder.path(), &server), name == "own");
        }
    }
}
