//! Shows whether the cluster gets the layers that containerd holds.

use dfnode_cluster::warning_findings::platform;
use dfnode_engines::engine::Engine;
use dfnode_engines::inspect::EngineReport;
use dfnode_node::limits::ByteSize;
use dfnode_node::ops::Layers;

use super::report::{Check, count};

const TOPIC: &str = "layers";

/// Nothing here fails, because pulls work without these layers.
pub(super) fn check(layers: &Layers, engines: &[EngineReport]) -> Option<Check> {
    let root = layers.root.as_ref()?.display();
    if layers.offered > 0 {
        let (offered, bytes) = (
            count(layers.offered, "layer"),
            ByteSize(layers.offered_bytes),
        );
        let what = format!("the node offers {offered} ({bytes}) from containerd's files in {root}");
        return Some(match layers.beyond_limit {
            0 => Check::ok(TOPIC, what),
            more => Check::note(TOPIC, format!("{what}, and no more; {more} are left out")),
        });
    }
    let is_used = |one: &&EngineReport| one.engine == Engine::Containerd && one.unused.is_none();
    engines.iter().find(is_used)?;
    let (why, remedy) = match &layers.error {
        Some(error) => (
            error.as_str(),
            platform().choose(
                "run `sudo dfnode setup containerd --write` and restart the node, or let its user read them",
                "let the user in the chart's `podSecurityContext` read them",
            ),
        ),
        None if layers.is_missing => (
            "it sees none there",
            "if containerd has images, name its root with --containerd-root (in the chart: containerd.root) and restart the node",
        ),
        None => {
            let what = format!(
                "the node has found no layer to offer in {root}; containerd keeps none if it has `discard_unpacked_layers = true`, as on EKS"
            );
            return Some(Check::ok(TOPIC, what));
        }
    };
    let what = format!(
        "the node cannot read containerd's layers in {root} ({why}), so the cluster does not get them"
    );
    Some(Check::note(TOPIC, format!("{what}; {remedy}")))
}
