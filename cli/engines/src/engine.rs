//! The container engines, and the places of their settings.

use std::path::PathBuf;

use clap::ValueEnum;

/// The first line of the files that dfnode creates.
pub(crate) const MARK: &str =
    "# Written by `dfnode setup`; `dfnode setup ENGINE --undo` takes it back.";
/// containerd's usual folder of `hosts.toml` files.
pub(crate) const CONTAINERD_HOSTS_DIR: &str = "/etc/containerd/certs.d";
/// containerd's usual root folder.
pub const CONTAINERD_ROOT: &str = "/var/lib/containerd";
/// docker's folder of `hosts.toml` files.
pub(crate) const DOCKER_HOSTS_DIR: &str = "/etc/docker/certs.d";
pub(crate) const DOCKER_SETTINGS: &str = "/etc/docker/daemon.json";
/// The file that lists a registry's mirrors.
pub(crate) const HOSTS_FILE: &str = "hosts.toml";
/// The folder for registries that have none of their own.
pub(crate) const DEFAULT_HOSTS: &str = "_default";

/// A container engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    /// dockerd.
    Docker,
    /// containerd, including Kubernetes and nerdctl.
    Containerd,
    /// podman and buildah.
    Podman,
    /// CRI-O.
    Crio,
}

/// How an engine uses the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Through `HTTPS_PROXY`, for all registries. Pulls fail while the node is down.
    Proxy,
    /// As a registry mirror (with docker's classic image store, for Docker Hub only). Pulls go to the registry while the node is down.
    Mirror,
}

/// Returns the engine's name on the command line.
pub const fn name(engine: Engine) -> &'static str {
    match engine {
        Engine::Docker => "docker",
        Engine::Containerd => "containerd",
        Engine::Podman => "podman",
        Engine::Crio => "crio",
    }
}

/// Returns the file in which setup sets an engine's variables.
pub(crate) fn drop_in(engine: Engine) -> PathBuf {
    if engine == Engine::Podman {
        return "/etc/containers/containers.conf.d/60-dfnode.conf".into();
    }
    format!("/etc/systemd/system/{}.service.d/dfnode.conf", name(engine)).into()
}
