//! Gives a node's own warnings and stalls their place in the list of problems, and knows where this process runs.

use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::get::WaitReason;
use dfnode_node::parent::is_about_a_parent;
use dfnode_node::{Warning, WarningKind};
use dfnode_view::problems::{Finding, Platform, ProblemKind};

/// The share of the disk for images that the kubelet wants free by default.
pub const KUBELET_PERCENT: u64 = 15;

/// Where this process runs.
pub fn platform() -> Platform {
    std::env::var_os("KUBERNETES_SERVICE_HOST").map_or(Platform::Host, |_| Platform::Pod)
}

/// Says where a pod gets the flags that a remedy names.
pub fn with_flags_explained(remedy: &str) -> String {
    // A flag within backticks belongs to a command.
    let names_flag = remedy.split('`').step_by(2).any(|it| it.contains(" --"));
    let hint = platform().choose("", "; the chart takes flags in `extraArgs`");
    format!("{remedy}{}", if names_flag { hint } else { "" })
}

/// The finding for a node's warning. [`WarningKind`] is a released enum that cannot grow, so some are told by their words.
pub fn of_warning(warning: &Warning, has_peers: bool) -> Finding {
    let is_writable = warning.problem.starts_with("other users can write the key");
    let kind = match warning.kind {
        WarningKind::Join => ProblemKind::CannotJoin,
        _ if is_about_a_parent(warning) => ProblemKind::ParentUnused,
        _ if is_writable
            || warning
                .problem
                .starts_with("another host has this node's identity") =>
        {
            ProblemKind::UnsafeKey
        }
        WarningKind::Address | WarningKind::Other => ProblemKind::Warning,
    };
    let mut finding = Finding::saying(kind, warning.problem.as_str(), platform());
    let is_set_by_chart = is_writable || kind == ProblemKind::CannotJoin;
    if platform() == Platform::Host || !is_set_by_chart {
        finding.detail = with_flags_explained(&warning.remedy).into();
    }
    finding.mild_if(kind == ProblemKind::CannotJoin && has_peers)
}

/// The finding for a download from `server` that has been `idle`. Its words have no figure, so that equal ones merge.
pub(crate) fn of_stall(server: &str, reason: Option<WaitReason>, idle: Duration) -> Finding {
    let wait = reason.map_or_default(|it| format!("; it is waiting for {it}"));
    let sentence = format!("a download from {server} has made no progress for over a minute{wait}");
    Finding {
        amount: 1,
        since_unix_ms: Some(unix_millis().saturating_sub(idle.as_secs() * 1000)),
        ..Finding::saying(ProblemKind::StalledDownloads, sentence, platform())
    }
}
