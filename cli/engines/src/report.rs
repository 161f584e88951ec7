//! Describes a plan to the administrator.

use crate::engine::Mode;
use crate::plan::{AffectedPulls, Plan};

/// The problem of a plan that lacks trust.
pub(crate) const UNTRUSTED: &str = "this host does not trust any certificate authority of the node";

/// Returns what is missing, followed by the verdict.
pub fn describe(plan: &Plan) -> String {
    let mut lines = Vec::new();
    if plan.untrusted {
        lines.push(format!(
            "Missing: {UNTRUSTED}.\n  --write adds it to the trust store."
        ));
    }
    for change in plan.pending() {
        lines.push(format!(
            "Missing: {}.\n  --write puts this in {}:",
            change.problem,
            change.path.display()
        ));
        lines.extend(change.excerpt.lines().map(|line| format!("    {line}")));
    }
    for path in &plan.obsolete {
        lines.push(format!(
            "No longer needed: the change in {}.\n  --write takes it back.",
            path.display()
        ));
    }
    for (_, step) in &plan.manual {
        lines.push(format!(
            "To do: {}.\n  Remedy: {}",
            step.problem, step.remedy
        ));
    }
    lines.extend(plan.notes.iter().map(|note| format!("Note: {note}.")));
    lines.extend(
        plan.caveats
            .iter()
            .map(|(_, note)| format!("Note: {note}.")),
    );
    if plan.is_tested {
        lines.push("Tested: a pull came through the node.".to_owned());
    }
    let when_down = match plan.mode {
        Mode::Proxy => "If the node ever stops, the engine cannot pull until the node runs again.",
        Mode::Mirror => "While the node is down, pulls go straight to the registry.",
    };
    lines.extend([when_down.to_owned(), verdict(plan)]);
    lines.join("\n")
}

fn verdict(plan: &Plan) -> String {
    let name = &plan.name;
    let condition = plan.condition.map(|what| format!(" if {what}"));
    let condition = condition.unwrap_or_default();
    let may_bypass = plan
        .caveats
        .iter()
        .any(|(scope, _)| *scope == AffectedPulls::Some);
    if !plan.reaches_node() {
        format!("Not finished: {name} needs the steps above to pull through dfnode.")
    } else if plan.only.is_some() || plan.misses(AffectedPulls::Some) || may_bypass {
        format!("Partly set up: {name} pulls through dfnode{condition}, except as listed above.")
    } else {
        format!("Done: {name} pulls through dfnode{condition}.")
    }
}
