//! Makes the changes that plans ask for, and takes them back.

use std::path::{Path, PathBuf};

use crate::containerd::layer_access;
use crate::engine::{self, Engine, HOSTS_FILE, Mode};
use crate::host_files::HostFiles;
use crate::inspect::HostInspector;
use crate::journal::Journal;
use crate::service_unit::Service;
use crate::trust::{self, IsOwn};

/// Configures an engine. `authority` returns the certificate of the node's authority, if the engine must trust it.
///
/// # Errors
/// If a file cannot be read or written. The journal holds the changes made until then.
pub fn write(
    survey: &HostInspector,
    engine: Engine,
    mode: Option<Mode>,
    authority: impl FnOnce() -> anyhow::Result<String>,
    is_own: IsOwn,
) -> anyhow::Result<()> {
    let mut journal = Journal::of_engine(&survey.host, engine, survey.hosts_dir.as_deref())?;
    let plans = survey.plans(engine, mode)?;
    // An engine that uses the proxy without trusting it cannot pull, so trust comes first.
    if plans.iter().any(|plan| plan.untrusted) {
        trust::add(&survey.host, &authority()?, is_own)?;
    }
    for change in plans.iter().flat_map(|plan| &plan.changes) {
        journal.write(&change.path, &change.text)?;
    }
    for path in plans.iter().flat_map(|plan| &plan.obsolete) {
        journal.restore(path)?;
    }
    Ok(())
}

/// Takes back the changes in an engine's files, and returns their paths.
///
/// # Errors
/// If a file cannot be restored.
pub fn restore(
    host: &HostFiles,
    engine: Engine,
    hosts_dir: Option<&Path>,
) -> anyhow::Result<Vec<PathBuf>> {
    Journal::of_engine(host, engine, hosts_dir)?.undo()
}

/// Like [`restore`], but also takes back the trust that no engine needs. Returns what the administrator must do next.
///
/// # Errors
/// If a file cannot be restored.
pub fn undo(host: &HostFiles, engine: Engine, hosts_dir: Option<&Path>) -> anyhow::Result<String> {
    let mut restored = restore(host, engine, hosts_dir)?;
    if hosts_dir.is_none() {
        trust::remove_if_unused(host)?;
    }
    if restored.is_empty() {
        return Ok("nothing to undo: found no files written by dfnode".to_owned());
    }
    let has_layers = restored
        .iter()
        .any(|path| path == Path::new(layer_access::DROP_IN));
    restored.retain(|path| path != Path::new(layer_access::DROP_IN) && !path.ends_with(HOSTS_FILE));
    let mut steps = Vec::new();
    if engine != Engine::Podman && !restored.is_empty() {
        steps.push(Service::load(host, engine::name(engine)).restart());
    }
    steps.extend(has_layers.then(|| layer_access::RESTART.to_owned()));
    Ok(if steps.is_empty() {
        "There is nothing to restart.".to_owned()
    } else {
        format!("Then: {}", steps.join("; "))
    })
}
