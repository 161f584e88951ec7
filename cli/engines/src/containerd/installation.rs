//! Where containerd is on a host: on its own, or bundled with a Kubernetes distribution.

use std::path::{Path, PathBuf};

use crate::engine::CONTAINERD_HOSTS_DIR;
use crate::host_files::{HostFiles, Version};
use crate::process::{Process, flag};
use crate::service_unit::Service;

const CONFIG: &str = "/etc/containerd/config.toml";
/// The value of `${SNAP_DATA}` in the settings of microk8s.
pub(super) const SNAP_DATA: &str = "/var/snap/microk8s/current";
const K0S_CONFIG: &str = "/etc/k0s/containerd.toml";
const K0S_PATCHES: &str = "/etc/k0s/containerd.d";
const SOCKET: &str = "/run/containerd/containerd.sock";

/// One containerd.
pub(super) struct Installation {
    /// The Kubernetes distribution that brings it.
    pub(super) distribution: Option<&'static str>,
    pub(super) config: PathBuf,
    /// Where to name mirrors, if the distribution generates `config`.
    pub(super) generated_from: Option<String>,
    /// The folder whose files the distribution merges into an import of `config`.
    pub(super) patches: Option<&'static str>,
    /// The usual `certs.d`.
    pub(super) hosts_dir: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) restart: String,
    pub(super) service: Service,
    pub(super) process: Option<Process>,
    pub(super) version: Option<Version>,
}

impl Installation {
    /// Returns at least one installation.
    pub(super) fn all(host: &HostFiles) -> Vec<Self> {
        let mut all = Self::bundled(host);
        let plain = Self::plain(host);
        // The other containerd of Talos runs only system services, and one beside k0s has the same `certs.d`.
        let hides_plain = all
            .iter()
            .any(|found| matches!(found.distribution, Some("Talos" | "k0s")));
        if all.is_empty() || !hides_plain && host.has(&plain.config) {
            all.push(plain);
        }
        all
    }

    /// Returns the installations of Kubernetes distributions.
    pub(super) fn bundled(host: &HostFiles) -> Vec<Self> {
        let mut all = vec![
            Self::rancher(host, "k3s", "k3s"),
            Self::rancher(host, "rke2", "rke2-server"),
            Self::microk8s(host),
            Self::talos(host),
        ];
        all.retain(|found| host.has(&found.config) || host.has(&found.hosts_dir));
        all.extend(Self::k0s(host));
        all
    }

    fn plain(host: &HostFiles) -> Self {
        let is_bundled = |process: &Process| {
            let places = [
                "/run/docker/",
                "/run/snap.docker/",
                "/rancher/",
                "/microk8s/",
            ];
            // k3s replaces the command line by a padded title.
            process
                .args
                .iter()
                .any(|arg| arg.ends_with(' ') || places.iter().any(|place| arg.contains(place)))
        };
        let service = Service::load(host, "containerd");
        let process = Process::daemons(host, "containerd").find(|process| !is_bundled(process));
        let args = process
            .as_ref()
            .map_or(&service.args, |process| &process.args);
        let config = PathBuf::from(flag(args, &["--config", "-c"]).pop().unwrap_or(CONFIG));
        Self {
            distribution: None,
            generated_from: None,
            config,
            patches: None,
            hosts_dir: CONTAINERD_HOSTS_DIR.into(),
            socket: flag(args, &["--address", "-a"])
                .pop()
                .unwrap_or(SOCKET)
                .into(),
            restart: service.restart(),
            version: args.first().and_then(|program| host.version(program)),
            service,
            process,
        }
    }

    fn k0s(host: &HostFiles) -> Option<Self> {
        let (own, others): (Vec<_>, Vec<_>) = Process::daemons(host, "containerd")
            .partition(|process| process.args.concat().contains("/k0s/"));
        let process = own.into_iter().next();
        // The file may be left over on a host that runs another containerd.
        let is_in_use = process.is_some() || others.is_empty() && host.has(K0S_CONFIG);
        if !is_in_use {
            return None;
        }
        let args = process.as_ref().map(|process| process.args.as_slice());
        let args = args.unwrap_or_default();
        let config = PathBuf::from(flag(args, &["--config"]).pop().unwrap_or(K0S_CONFIG));
        let socket = flag(args, &["--address"]).pop();
        let text = host.text(&config);
        let is_managed = text.trim_start().starts_with("# k0s_managed=true");
        Some(Self {
            distribution: Some("k0s"),
            config,
            generated_from: is_managed.then(|| format!("a file in {K0S_PATCHES}")),
            patches: is_managed.then_some(K0S_PATCHES),
            hosts_dir: CONTAINERD_HOSTS_DIR.into(),
            socket: socket.unwrap_or("/run/k0s/containerd.sock").into(),
            restart: "k0s stop && k0s start".to_owned(),
            service: Service::default(),
            version: args.first().and_then(|program| host.version(program)),
            process,
        })
    }

    fn rancher(host: &HostFiles, name: &'static str, server: &str) -> Self {
        let settings = host.text(format!("/etc/rancher/{name}/config.yaml"));
        let moved = settings
            .lines()
            .find_map(|line| line.strip_prefix("data-dir:"));
        let data = moved.map_or_else(
            || Path::new("/var/lib/rancher").join(name),
            |path| path.trim_matches([' ', '"', '\'']).into(),
        );
        let unit = if host.has(data.join("server")) {
            server.to_owned()
        } else {
            format!("{name}-agent")
        };
        Self {
            distribution: Some(name),
            config: data.join("agent/etc/containerd/config.toml"),
            generated_from: Some(format!("/etc/rancher/{name}/registries.yaml")),
            patches: None,
            hosts_dir: data.join("agent/etc/containerd/certs.d"),
            socket: "/run/k3s/containerd/containerd.sock".into(),
            restart: format!("systemctl restart {unit}"),
            service: Service::load(host, &unit),
            process: None,
            version: None,
        }
    }

    fn microk8s(host: &HostFiles) -> Self {
        let mut daemons = Process::daemons(host, "containerd");
        let config = ["containerd-template.toml", "containerd.toml"]
            .map(|name| Path::new(SNAP_DATA).join("args").join(name));
        Self {
            distribution: Some("microk8s"),
            config: config
                .iter()
                .find(|path| host.has(path))
                .unwrap_or(&config[0])
                .clone(),
            generated_from: None,
            patches: None,
            hosts_dir: Path::new(SNAP_DATA).join("args/certs.d"),
            socket: "/var/snap/microk8s/common/run/containerd.sock".into(),
            restart: "snap restart microk8s".to_owned(),
            service: Service::default(),
            process: daemons.find(|process| process.args.concat().contains("/microk8s/")),
            version: None,
        }
    }

    fn talos(host: &HostFiles) -> Self {
        let main = "/etc/cri/containerd.toml";
        Self {
            distribution: Some("Talos"),
            config: if host.has(main) {
                main
            } else {
                "/etc/cri/conf.d/cri.toml"
            }
            .into(),
            generated_from: Some(
                "machine.registries.mirrors of the machine configuration".to_owned(),
            ),
            patches: None,
            hosts_dir: "/etc/cri/conf.d/hosts".into(),
            socket: SOCKET.into(),
            restart: "talosctl apply-config".to_owned(),
            service: Service::default(),
            process: None,
            version: None,
        }
    }
}
