//! Lets the packaged service read containerd's layers.
//!
//! A mount in the service's own namespace changes no file of containerd and gives other users nothing. An ACL would not
//! last, because recent versions of containerd reset the mode of their root at each start.

use std::path::Path;

use crate::engine::{CONTAINERD_ROOT, MARK};
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};
use crate::service_unit;

/// The drop-in of the node's unit.
pub(crate) const DROP_IN: &str = "/etc/systemd/system/dfnode.service.d/containerd.conf";
/// The command that applies it.
pub(crate) const RESTART: &str = "systemctl daemon-reload && systemctl restart dfnode";
/// The content store, within containerd's root.
const CONTENT: &str = "io.containerd.content.v1.content";

/// Adds the drop-in to `plan`, if the host has the node's unit.
pub(super) fn plan(context: &PlanInput<'_>, plan: &mut Plan) {
    let host = &context.host;
    let Some(root) = context
        .containerd_root
        .filter(|_| service_unit::unit(host, "dfnode").is_some())
    else {
        return;
    };
    let (name, store) = (root.display().to_string(), root.join(CONTENT));
    let is_plain = name
        .chars()
        .all(|one| one.is_ascii_alphanumeric() || "/._-".contains(one));
    let is_root = root == Path::new(CONTAINERD_ROOT) || host.has(&store);
    // The service sees nothing else in the root, so its data must not be there.
    if !is_plain || !is_root || context.certificate.starts_with(root) {
        return plan.notes.push(format!(
            "setup cannot give the service dfnode the layers in {name}; correct `containerd-root`, or let its user read {}",
            store.display()
        ));
    }
    let excerpt = format!(
        "[Service]\nTemporaryFileSystem={name}:ro\nBindReadOnlyPaths=-{}",
        store.display()
    );
    let change = Change {
        path: DROP_IN.into(),
        text: format!("{MARK}\n{excerpt}\n"),
        scope: AffectedPulls::Layers,
        problem: "the service dfnode needs read access to containerd's layers, to offer them to the cluster".to_owned(),
        excerpt,
    };
    plan.needs(host, change);
    plan.notes.push(format!(
        "if `dfnode doctor` says that the node cannot read containerd's layers, run: {RESTART}"
    ));
}
