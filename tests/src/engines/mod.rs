//! Real container engines on a lab host with a private root.
//!
//! docker and containerd are daemons, with their own settings for each [`Way`]; podman, skopeo, buildah and `ctr` are
//! commands and get theirs with each call.

mod containerd;
pub mod cri;
mod docker;
mod tools;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use self::containerd::Containerd;
pub use self::docker::Docker;
use crate::lab::{Finished, Host, Job};
use crate::registries::User;

/// The address of the proxy of a host's node.
pub const PROXY: &str = "127.0.0.1:65001";
/// The programs that the engine tests need.
#[rustfmt::skip]
pub const PROGRAMS: [&str; 8] = [
    "dockerd", "docker", "containerd", "ctr", "podman", "skopeo", "buildah", "curl",
];
/// How long one pull may take.
const PULL_TIMEOUT: Duration = Duration::from_mins(5);

/// How the engines of a host reach registries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Directly.
    Native,
    /// Through the host's node, which `HTTPS_PROXY` names.
    Proxy,
    /// Through the host's node as a mirror; a registry that no mirror setting covers is reached natively.
    Mirror,
    /// As configured in the host's `/etc`, including the files that `dfnode setup` writes.
    Settings,
}

impl Way {
    /// Returns the environment of `program` on `host`.
    fn environment(self, host: &Host, program: &str) -> Vec<String> {
        match self {
            Self::Native | Self::Mirror => Vec::new(),
            Self::Proxy => ["HTTPS_PROXY", "HTTP_PROXY"]
                .map(|name| format!("{name}=http://{PROXY}"))
                .to_vec(),
            Self::Settings => match program {
                "dockerd" => unit_environment(host, "docker"),
                "containerd" => unit_environment(host, "containerd"),
                _ => Vec::new(),
            },
        }
    }
}

/// Returns the environment that systemd would give `service` from its drop-in files.
fn unit_environment(host: &Host, service: &str) -> Vec<String> {
    let mut cat = host.command("sh");
    cat.args(["-c", "cat /etc/systemd/system/$1.service.d/*.conf", "sh"]);
    let text = Job::new({
        cat.arg(service);
        cat
    })
    .run()
    .stdout;
    text.lines()
        .filter_map(|line| line.strip_prefix("Environment=\"")?.strip_suffix('"'))
        .map(str::to_owned)
        .collect()
}

/// The program that pulls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// `docker pull`.
    Docker,
    /// `ctr images pull`.
    Ctr,
    /// containerd's CRI, which a kubelet uses.
    Cri,
    /// `podman pull`.
    Podman,
    /// `skopeo copy` into a folder.
    Skopeo,
    /// `buildah pull`.
    Buildah,
}

impl Client {
    /// All of them.
    #[rustfmt::skip]
    pub const ALL: [Self; 6] = [
        Self::Docker, Self::Ctr, Self::Cri, Self::Podman, Self::Skopeo, Self::Buildah,
    ];
}

/// The engines of one host.
pub struct Engines<'lab> {
    host: &'lab Host,
    way: Way,
    docker: Option<Docker<'lab>>,
    containerd: Option<Containerd<'lab>>,
}

impl<'lab> Engines<'lab> {
    /// The engines of `host`; the daemons are started when they are first needed.
    pub fn new(host: &'lab Host, way: Way) -> Self {
        Self {
            host,
            way,
            docker: None,
            containerd: None,
        }
    }

    /// The docker of this host, started.
    pub fn docker(&mut self) -> &Docker<'lab> {
        let (host, way) = (self.host, self.way);
        self.docker.get_or_insert_with(|| Docker::start(host, way))
    }

    fn containerd(&mut self) -> &Containerd<'lab> {
        let (host, way) = (self.host, self.way);
        self.containerd
            .get_or_insert_with(|| Containerd::start(host, way))
    }

    /// Starts containerd, for commands of the caller's own.
    pub fn start_containerd(&mut self) {
        self.containerd();
    }

    /// Has containerd remove all images and collect their files.
    pub fn remove_images(&mut self) {
        self.containerd().remove_images();
    }

    /// Pulls `image` with `client` as `user`. Returns the digest of the configuration, or for `ctr` that of the
    /// manifest.
    pub fn pull(
        &mut self,
        client: Client,
        image: &str,
        user: Option<User>,
    ) -> Result<String, Box<Finished>> {
        let (host, way) = (self.host, self.way);
        match client {
            Client::Docker => self.docker().pull(image, user),
            Client::Ctr => self.containerd().ctr(image, user),
            Client::Cri => self.containerd().cri(image, user),
            Client::Podman => tools::podman(host, way, image, user),
            Client::Skopeo => tools::skopeo(host, way, image, user),
            Client::Buildah => tools::buildah(host, way, image, user),
        }
    }
}

/// `program` on `host` with the variables of `way`, and a clean environment.
pub fn command(host: &Host, way: Way, program: &str) -> Command {
    let mut command = host.command("env");
    command.args(["-i", "HOME=/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]);
    command.args(way.environment(host, program)).arg(program);
    command
}

/// Runs a command that must end within the time of a pull.
fn run(command: Command) -> Result<Finished, Box<Finished>> {
    let done = Job::new(command).within(PULL_TIMEOUT).run();
    if done.code == Some(0) {
        Ok(done)
    } else {
        Err(Box::new(done))
    }
}

/// Creates a scratch folder on `host`.
pub fn fresh_folder(host: &Host, name: &str) -> PathBuf {
    static FOLDERS: AtomicU32 = AtomicU32::new(0);
    let number = FOLDERS.fetch_add(1, Ordering::Relaxed);
    let folder = host.dir().join(format!("{name}-{number}"));
    fs::create_dir(&folder).unwrap();
    folder
}
