//! The changes that one engine needs, and the problems that setup cannot solve itself.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::engine::Mode;
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::test_pull::PullOutcome;

/// The input of every engine's planner.
pub(crate) struct PlanInput<'a> {
    /// The host without setup's earlier changes.
    pub(crate) host: HostFiles,
    /// The address at which engines reach the node.
    pub(crate) proxy: SocketAddr,
    /// The file of the node's certificate authority.
    pub(crate) certificate: &'a Path,
    /// Whether the node's configuration file names an upstream proxy.
    pub(crate) has_upstream: bool,
    /// The `mirror-upstream` in that file.
    pub(crate) mirror_upstream: Option<&'a str>,
    /// The root folder of the containerd whose layers the node offers.
    pub(crate) containerd_root: Option<&'a Path>,
    /// The only folder that may be changed.
    pub(crate) hosts_dir: Option<&'a Path>,
    /// Whether the node takes a header of this name for a credential.
    pub(crate) is_credential: fn(&str) -> bool,
}

impl PlanInput<'_> {
    /// Returns the node's URL.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.proxy)
    }

    /// Whether a mirror's or proxy's URL names the node.
    pub(crate) fn is_node(&self, url: &str) -> bool {
        let url = url.trim_end_matches('/').trim_end_matches("/v2");
        url.replace("//localhost:", "//127.0.0.1:") == self.url()
    }
}

/// Which pulls a problem keeps from the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AffectedPulls {
    /// All pulls.
    All,
    /// All pulls bypass the node until a command makes the engine load its files, which are already correct.
    Reload,
    /// The pulls of some registries or users bypass the node.
    Some,
    /// No pull bypasses the node, but the cluster and the engine may not get each other's layers.
    Layers,
}

/// A file that the engine needs.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    pub(crate) scope: AffectedPulls,
    /// What is wrong without the change.
    pub(crate) problem: String,
    /// The essential lines. The whole text is never shown, because it may hold passwords.
    pub(crate) excerpt: String,
}

/// The state of one engine.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Plan {
    pub(crate) name: String,
    pub(crate) mode: Mode,
    /// The only registries that use the node, if the engine has no route for all.
    pub(crate) only: Option<&'static str>,
    pub(crate) socket: Option<PathBuf>,
    pub(crate) has_cri: bool,
    pub(crate) hosts_dir: Option<PathBuf>,
    /// All changes in the order of writing, including those already made.
    pub(crate) changes: Vec<Change>,
    /// The indexes of the changes that are not made yet.
    pending: Vec<usize>,
    /// Files with earlier changes that are no longer needed.
    pub(crate) obsolete: Vec<PathBuf>,
    /// Whether the node's certificate authority must be added to the trust store.
    pub(crate) untrusted: bool,
    /// Whether the running daemon sends HTTPS to the node, whatever its files say.
    pub(crate) runs_with_proxy: bool,
    /// The steps that are left to the administrator.
    pub(crate) manual: Vec<(AffectedPulls, Finding)>,
    pub(crate) notes: Vec<String>,
    /// Limits that may be intended, or lifted where setup cannot see it. `doctor` shows them as notes.
    pub(crate) caveats: Vec<(AffectedPulls, String)>,
    /// What must hold of the engine for any pull to use the node, if its files do not show it.
    pub(crate) condition: Option<&'static str>,
    /// Whether a test pull has come through the node.
    pub(crate) is_tested: bool,
}

impl Plan {
    /// An empty plan.
    pub(crate) fn new(name: &str, mode: Mode) -> Self {
        Self {
            name: name.to_owned(),
            mode,
            only: None,
            socket: None,
            has_cri: false,
            hosts_dir: None,
            changes: Vec::new(),
            pending: Vec::new(),
            obsolete: Vec::new(),
            untrusted: false,
            runs_with_proxy: false,
            manual: Vec::new(),
            notes: Vec::new(),
            caveats: Vec::new(),
            condition: None,
            is_tested: false,
        }
    }

    /// Adds a change.
    pub(crate) fn needs(&mut self, host: &HostFiles, change: Change) {
        if host.read_from_disk(&change.path).ok().flatten().as_ref() != Some(&change.text) {
            self.pending.push(self.changes.len());
        }
        self.changes.push(change);
    }

    /// Adds a problem that the administrator must solve.
    pub(crate) fn lacks(
        &mut self,
        scope: AffectedPulls,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let step = (scope, Finding::new(problem, remedy));
        if !self.manual.contains(&step) {
            self.manual.push(step);
        }
    }

    /// Adds a problem that keeps all pulls from the node.
    pub fn block(&mut self, finding: &Finding) {
        self.lacks(AffectedPulls::All, &finding.problem, &finding.remedy);
    }

    /// Returns the socket of the engine's CRI service, if this process can see it.
    pub fn cri_socket(&self, host: &HostFiles) -> Option<PathBuf> {
        let socket = self.socket.as_ref().filter(|_| self.has_cri)?;
        host.has(socket).then(|| host.locate(socket))
    }

    /// Lets a test pull overrule what was inferred from the engine's files.
    pub fn record_pull(&mut self, outcome: &PullOutcome) {
        match outcome {
            PullOutcome::Pulled | PullOutcome::Left(_) => {
                self.manual
                    .retain(|(scope, _)| *scope == AffectedPulls::Some);
                self.condition = None;
                self.is_tested = true;
            }
            // The error names the test image, which differs each time.
            PullOutcome::Failed(_) if self.reaches_node() => self.lacks(
                AffectedPulls::All,
                format!("a test pull by {} did not come through the node", self.name),
                "make this folder the only one in config_path, and restart containerd",
            ),
            PullOutcome::Failed(_) => {}
            PullOutcome::Unavailable(error) => {
                self.notes.push(format!("no pull could be tested: {error}"));
            }
        }
    }

    /// Records that the running engine has not loaded its settings.
    pub(crate) fn needs_restart(&mut self, command: &str) {
        let problem = format!(
            "the running {} has older settings and needs a restart",
            self.name
        );
        self.lacks(AffectedPulls::Reload, problem, command);
    }

    /// Records that the engine reads its settings only when it starts, and was not seen running.
    pub(crate) fn needs_start(&mut self, host: &HostFiles, command: &str) {
        let problem = if host.has("/proc/1") {
            format!("{} is not running", self.name)
        } else {
            format!(
                "cannot see whether {} has been restarted with these settings",
                self.name
            )
        };
        self.lacks(AffectedPulls::Reload, problem, command);
    }

    /// Returns the changes that are not made yet.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Change> {
        self.pending.iter().map(|index| &self.changes[*index])
    }

    /// Whether `--write` would change anything.
    pub fn has_work(&self) -> bool {
        self.untrusted || !self.pending.is_empty() || !self.obsolete.is_empty()
    }

    /// Whether a change or manual step of this scope is left.
    pub(crate) fn misses(&self, scope: AffectedPulls) -> bool {
        self.pending().any(|change| change.scope == scope)
            || self.manual.iter().any(|(other, _)| *other == scope)
    }

    /// Whether no pull would use the node, even after a restart.
    pub fn is_blocked(&self) -> bool {
        self.untrusted || self.misses(AffectedPulls::All)
    }

    /// Whether pulls go through the node, possibly with exceptions.
    pub(crate) fn reaches_node(&self) -> bool {
        !self.is_blocked() && !self.misses(AffectedPulls::Reload)
    }
}
