//! The node's certificate authority in a host's trust store.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;

use crate::engine::{Engine, drop_in};
use crate::host_files::HostFiles;
use crate::journal::Journal;
use crate::plan::{AffectedPulls, Plan, PlanInput};

/// The stores of SUSE, Debian, Red Hat and Arch, each with the command that applies a change.
const STORES: [(&str, &str); 4] = [
    ("/etc/pki/trust/anchors", "update-ca-certificates"),
    ("/usr/local/share/ca-certificates", "update-ca-certificates"),
    ("/etc/pki/ca-trust/source/anchors", "update-ca-trust"),
    (
        "/etc/ca-certificates/trust-source/anchors",
        "update-ca-trust",
    ),
];
/// All engines are Go programs, which trust every file in these folders on any distribution.
const GO_FOLDERS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];
/// Bundles outside those folders that Go programs read.
const GO_BUNDLES: [&str; 3] = [
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The engines share the certificate, so it has its own journal.
const JOURNAL: &str = "trust";

/// Tells whether a PEM text is the certificate of one of dfnode's authorities.
pub type IsOwn = fn(&[u8]) -> bool;

/// A host's trust store.
#[derive(Debug)]
pub struct TrustStore {
    /// Where the certificate belongs.
    pub(crate) path: PathBuf,
    update: Option<&'static str>,
}

impl TrustStore {
    /// Finds the distribution's store, or else a folder that the engines read.
    pub fn of(host: &HostFiles) -> Self {
        let known = STORES.into_iter().find(|(folder, update)| {
            host.has(folder) && (!host.is_local() || host.program(update).is_some())
        });
        let (folder, update) = known.unzip();
        Self {
            path: Path::new(folder.unwrap_or(GO_FOLDERS[0])).join("dfnode.crt"),
            update,
        }
    }

    /// Returns the shell command that installs a certificate.
    pub fn manual_command(&self, certificate: &Path) -> String {
        let update = self.update.map_or_default(|update| format!(" && {update}"));
        format!(
            "cp {} {}{update}",
            certificate.display(),
            self.path.display()
        )
    }

    /// Installs a certificate, which `setup --undo` then leaves in place.
    ///
    /// # Errors
    /// If the store cannot be changed, or has another file of that name.
    pub fn install(&self, host: &HostFiles, pem: &str, is_own: IsOwn) -> anyhow::Result<()> {
        self.prepare(host, is_own)?;
        if host.text(&self.path) != pem {
            host.write(&self.path, pem, 0o644)?;
        }
        Journal::named(host, JOURNAL)?.forget(&self.path)?;
        self.update(host)
    }

    /// Removes dfnode's certificate.
    ///
    /// # Errors
    /// If the store cannot be changed.
    pub fn remove(&self, host: &HostFiles, is_own: IsOwn) -> anyhow::Result<()> {
        if !is_own(host.text(&self.path).as_bytes()) {
            return Ok(());
        }
        host.remove(&self.path)?;
        self.update(host)
    }

    fn prepare(&self, host: &HostFiles, is_own: IsOwn) -> anyhow::Result<()> {
        let path = self.path.display();
        ensure!(
            !host.has(&self.path) || is_own(host.text(&self.path).as_bytes()),
            "{path} already exists and was not written by dfnode"
        );
        if self.update.is_none() {
            (host.note)(format!(
                "this system's trust store is of an unknown kind; container engines read {path}, but other programs may not"
            ));
        }
        Ok(())
    }

    fn update(&self, host: &HostFiles) -> anyhow::Result<()> {
        let Some(name) = self.update.filter(|_| host.is_local()) else {
            return Ok(());
        };
        let output = Command::new(host.program(name).unwrap_or_default()).output();
        let output = output.with_context(|| format!("cannot run {name}"))?;
        ensure!(
            output.status.success(),
            "{name} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }
}

/// Whether engines that start on the host trust this certificate.
pub fn is_trusted(host: &HostFiles, pem: &str) -> bool {
    let compact = |text: &str| text.lines().map(str::trim).collect::<String>();
    let wanted = compact(pem);
    let files = GO_FOLDERS.iter().flat_map(|folder| host.list(folder, ""));
    !wanted.is_empty()
        && files
            .chain(GO_BUNDLES.map(PathBuf::from))
            .any(|path| compact(&host.text(path)).contains(&wanted))
}

/// Adds missing trust to a plan.
pub(crate) fn check(context: &PlanInput<'_>, plan: &mut Plan) {
    let host = &context.host;
    let store = TrustStore::of(host);
    let installed = host.text(&store.path);
    let pem = match fs::read_to_string(context.certificate) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => installed.clone(),
        read => read.unwrap_or_default(),
    };
    if is_trusted(host, &pem) {
        return;
    }
    match store.update {
        Some(update) if !host.is_local() && !pem.is_empty() && pem == installed => plan.lacks(
            AffectedPulls::Reload,
            format!("the host has not loaded {}", store.path.display()),
            format!("run on the host: {update}"),
        ),
        Some(_) | None => plan.untrusted = true,
    }
}

/// Installs a certificate for as long as an engine uses the proxy.
pub(crate) fn add(host: &HostFiles, pem: &str, is_own: IsOwn) -> anyhow::Result<()> {
    let store = TrustStore::of(host);
    store.prepare(host, is_own)?;
    Journal::named(host, JOURNAL)?.write(&store.path, pem)?;
    store.update(host)
}

/// Takes back [`add`], unless an engine still uses the proxy.
pub(crate) fn remove_if_unused(host: &HostFiles) -> anyhow::Result<()> {
    let is_used = Engine::value_variants()
        .iter()
        .any(|engine| host.has(drop_in(*engine)));
    if is_used || Journal::named(host, JOURNAL)?.undo()?.is_empty() {
        return Ok(());
    }
    TrustStore::of(host).update(host)
}
