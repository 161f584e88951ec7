//! Tells an engine that is only installed from one that somebody pulls with.

use std::path::{Path, PathBuf};

use crate::containerd;
use crate::engine::Engine;
use crate::host_files::HostFiles;
use crate::process::Process;

/// Folders that show a client of containerd's other than docker.
const CLIENTS: [&str; 4] = [
    "/var/lib/kubelet",
    "/var/lib/nerdctl",
    "/run/containerd/io.containerd.runtime.v2.task/k8s.io",
    "/run/containerd/io.containerd.runtime.v2.task/default",
];

/// Returns the evidence that nobody uses the engine. A mounted host that hides its processes gives none.
pub(crate) fn why_unused(host: &HostFiles, engine: Engine) -> Option<&'static str> {
    let runs = |program| Process::daemons(host, program).next().is_some();
    let stopped = |program| (!runs(program)).then_some("it is not running");
    match engine {
        _ if !host.has("/proc/1") => None,
        Engine::Docker => stopped("dockerd"),
        Engine::Crio => stopped("crio"),
        Engine::Containerd if containerd::is_bundled(host) => None,
        Engine::Containerd => stopped("containerd").or_else(|| {
            let has_client = CLIENTS.iter().any(|folder| host.has(folder));
            (runs("dockerd") && !has_client).then_some("only docker uses it")
        }),
        Engine::Podman => (!podman_has_images(host)).then_some("it has no images"),
    }
}

fn podman_has_images(host: &HostFiles) -> bool {
    let homes = host.homes();
    let mut stores: Vec<PathBuf> = vec!["/var/lib/containers/storage".into()];
    let mut files: Vec<PathBuf> = vec!["/etc/containers/storage.conf".into()];
    for home in homes {
        stores.push(home.join(".local/share/containers/storage"));
        files.push(home.join(".config/containers/storage.conf"));
    }
    stores.extend(files.iter().filter_map(|file| moved_store(host, file)));
    let mut lists = stores.iter().flat_map(|store| host.list(store, "-images"));
    lists.any(|folder| host.text(folder.join("images.json")).contains('{'))
}

fn moved_store(host: &HostFiles, file: &Path) -> Option<PathBuf> {
    let settings: toml::Table = host.text(file).parse().ok()?;
    Some(settings.get("storage")?.get("graphroot")?.as_str()?.into())
}
