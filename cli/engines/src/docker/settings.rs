//! dockerd's settings from its service, its flags, `daemon.json` and the running daemon.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::config_formats;
use crate::engine::DOCKER_SETTINGS;
use crate::finding::Finding;
use crate::host_files::{HostFiles, parse_version};
use crate::hosts_file::is_loopback;
use crate::process::{Process, flag};
use crate::service_unit::Service;

/// The keys in `proxies`, which are flags too, and the variables that they override.
pub(super) const PROXIES: [(&str, &str); 3] = [
    ("http-proxy", "HTTP_PROXY"),
    ("https-proxy", "HTTPS_PROXY"),
    ("no-proxy", "NO_PROXY"),
];
pub(super) const COMMAND_LINE: &str = "dockerd's command line";
const INFO_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_INFO_BYTES: u64 = 1 << 20;

/// dockerd's effective settings.
pub(super) struct DockerSettings {
    /// Its variables include the proxies from flags and `daemon.json`.
    pub(super) service: Service,
    pub(super) process: Option<Process>,
    /// The arguments of the service, followed by those of the running daemon.
    pub(super) args: Vec<String>,
    pub(super) path: PathBuf,
    pub(super) settings: Value,
    /// The running daemon's description of itself.
    pub(super) info: Option<Value>,
}

impl DockerSettings {
    pub(super) fn load(host: &HostFiles) -> Result<Self, Finding> {
        let mut service = Service::load(host, "docker");
        let process = Process::daemons(host, "dockerd").next();
        let mut args = service.args.clone();
        args.extend(process.iter().flat_map(|process| process.args.clone()));
        let path = PathBuf::from(
            flag(&args, &["--config-file"])
                .pop()
                .unwrap_or(DOCKER_SETTINGS),
        );
        let settings = config_formats::json(&path, &host.read(&path)?.unwrap_or_default())?;
        for (key, name) in PROXIES {
            if let Some(value) = settings["proxies"][key]
                .as_str()
                .filter(|value| !value.is_empty())
            {
                service.variables.set(name, value, &path);
            }
            if let Some(value) = flag(&args, &[&format!("--{key}")]).pop() {
                service.variables.set(name, value, Path::new(COMMAND_LINE));
            }
        }
        let mut docker = Self {
            service,
            process,
            args,
            path,
            settings,
            info: None,
        };
        // Without a daemon, a connection would make systemd start one.
        if docker.process.is_some() {
            docker.info = info(&host.locate(docker.socket()));
        }
        Ok(docker)
    }

    /// Returns a setting's values from `daemon.json` and from its flags.
    fn values(&self, key: &str, flags: &[&str]) -> Vec<&str> {
        let listed = self.settings[key].as_array().into_iter().flatten();
        let mut values = Vec::new();
        for value in listed
            .chain([&self.settings[key]])
            .filter_map(Value::as_str)
            .chain(flag(&self.args, flags))
        {
            if !values.contains(&value) {
                values.push(value);
            }
        }
        values
    }

    pub(super) fn socket(&self) -> PathBuf {
        let hosts = self.values("hosts", &["-H", "--host"]);
        let named = hosts
            .iter()
            .rev()
            .find_map(|host| host.strip_prefix("unix://"));
        named
            .filter(|path| !path.is_empty())
            .unwrap_or("/var/run/docker.sock")
            .into()
    }

    pub(super) fn mirrors(&self) -> Vec<&str> {
        self.values("registry-mirrors", &["--registry-mirror"])
    }

    /// Returns the insecure registries and networks, except those on loopback.
    pub(super) fn insecure(&self) -> Vec<&str> {
        let entries = self
            .values("insecure-registries", &["--insecure-registry"])
            .into_iter();
        let names = entries.map(|entry| {
            entry
                .split_once("://")
                .map_or(entry, |(_, name)| name)
                .trim_end_matches('/')
        });
        names
            .filter(|name| !is_loopback(name) && !name.starts_with('.'))
            .collect()
    }

    /// Returns the key with which docker 28 allows plain HTTP for all names that resolve to loopback.
    pub(super) fn older_registry_key(&self) -> Option<&'static str> {
        [
            ("insecure-registries", "--insecure-registry"),
            ("registry-mirrors", "--registry-mirror"),
        ]
        .into_iter()
        .find_map(|(key, flag)| (!self.values(key, &[flag]).is_empty()).then_some(key))
    }

    pub(super) fn insecure_network(&self) -> Option<&str> {
        self.insecure()
            .into_iter()
            .find(|entry| entry.contains('/'))
    }

    /// Whether the running daemon is version 28 or later with containerd's image store, if it answers.
    pub(super) fn runs_with_hosts_files(&self) -> Option<bool> {
        let info = self.info.as_ref()?;
        let version = parse_version(info["ServerVersion"].as_str()?)?;
        Some(
            version.0 >= 28
                && info["DriverStatus"]
                    .to_string()
                    .contains("io.containerd.snapshotter"),
        )
    }

    /// Whether dockerd reads `hosts.toml` files, at the latest after a restart.
    pub(super) fn reads_hosts_files(&self, host: &HostFiles) -> bool {
        let running = self
            .info
            .as_ref()
            .and_then(|info| parse_version(info["ServerVersion"].as_str()?));
        let (major, _) = running
            .or_else(|| host.version("dockerd"))
            .unwrap_or_default();
        let by_flag = flag(&self.args, &["--feature"])
            .into_iter()
            .find_map(|feature| feature.strip_prefix("containerd-snapshotter"));
        let chosen = self.settings["features"]["containerd-snapshotter"]
            .as_bool()
            .or_else(|| by_flag.map(|value| value != "=false"));
        // From docker 29 on, containerd's image store is the default, except on hosts that have or need the classic
        // store.
        let data = Path::new(
            self.values("data-root", &["--data-root"])
                .pop()
                .unwrap_or("/var/lib/docker"),
        );
        let is_default = major >= 29
            && self
                .values("storage-driver", &["--storage-driver", "-s"])
                .is_empty()
            && self.values("userns-remap", &["--userns-remap"]).is_empty()
            && !["overlay2", "fuse-overlayfs", "btrfs", "zfs", "vfs"]
                .iter()
                .any(|driver| host.has(data.join(driver)));
        major >= 28
            && chosen
                .or_else(|| self.runs_with_hosts_files())
                .unwrap_or(is_default)
    }
}

fn info(socket: &Path) -> Option<Value> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(INFO_TIMEOUT)).ok()?;
    stream.write_all(b"GET /info HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream
        .take(MAX_INFO_BYTES)
        .read_to_string(&mut answer)
        .ok()?;
    let info: Value = answer.split_once("\r\n\r\n")?.1.parse().ok()?;
    info["ServerVersion"].is_string().then_some(info)
}
