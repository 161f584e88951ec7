//! Makes the changes that plans ask for, and takes them back.

use std::path::{Path, PathBuf};

use crate::engine::{self, Engine, HOSTS_FILE, Mode};
use crate::host::Host;
use crate::inspect::Survey;
use crate::journal::Journal;
use crate::service::Service;
use crate::trust::{self, IsOwn};

/// Configures an engine. `authority` returns the certificate of the node's authority, if the engine must trust it.
///
/// # Errors
/// If a file cannot be read or written. The journal holds the changes made until then.
pub fn write(
    survey: &Survey,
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
    host: &Host,
    engine: Engine,
    hosts_dir: Option<&Path>,
) -> anyhow::Result<Vec<PathBuf>> {
    Journal::of_engine(host, engine, hosts_dir)?.undo()
}

/// Like [`restore`], but also takes back the trust that no engine needs. Returns what the administrator must do next.
///
/// # Errors
/// If a file cannot be restored.
pub fn undo(host: &Host, engine: Engine, hosts_dir: Option<&Path>) -> anyhow::Result<String> {
    let restored = restore(host, engine, hosts_dir)?;
    if hosts_dir.is_none() {
        trust::remove_if_unused(host)?;
    }
    Ok(if restored.is_empty() {
        "nothing to undo: found no files written by dfnode".to_owned()
    } else if engine == Engine::Podman || restored.iter().all(|path| path.ends_with(HOSTS_FILE)) {
        "There is nothing to restart.".to_owned()
    } else {
        format!(
            "Then: {}",
            Service::load(host, engine::name(engine)).restart()
        )
    })
}
