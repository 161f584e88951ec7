//! Invariants that hold in every scenario, regardless of faults.

use dfnode_tracker::{BlockIndex, Verdict};

use super::World;
use crate::node::{DownloadEnd, ModelBytes, SimNode};

/// Maximum violations per report. The first ones are the most useful.
const MAX_VIOLATIONS: usize = 20;

impl World {
    /// Records an invariant violation.
    pub(super) fn violation(&mut self, what: &str) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(format!("{} µs: {what}", self.now));
        }
    }

    /// Stores a block that the tracker found good, and checks that it matches the named version of the source.
    pub(super) fn apply_verdict(
        &mut self,
        node: usize,
        verdict: Verdict,
        block: BlockIndex,
        bytes: ModelBytes,
    ) {
        let Verdict::Good(version) = verdict else {
            return;
        };
        if !bytes.genuine || self.revision_of(&version) != Some(bytes.revision) {
            self.wrong_blocks += 1;
            self.violation(&format!("node {node} keeps wrong bytes for block {block}"));
        }
        if self.nodes[node].kept.insert(block, bytes).is_none() {
            self.spread_to(block);
        }
    }

    /// Checks that a node which reports completion has every block, all of one revision.
    pub(super) fn completes(&mut self, node: usize) {
        let known = &self.nodes[node];
        let blocks = self.layout.blocks().unwrap_or(0);
        let one_content = known
            .kept
            .values()
            .zip(known.kept.values().skip(1))
            .all(|(one, next)| one.revision == next.revision);
        if known.kept.len() != blocks as usize {
            self.violation(&format!("node {node} says it is complete and is not"));
        } else if !one_content {
            self.violation(&format!("node {node} mixed two versions"));
        }
    }

    /// Checks that no download is pending and that no transfer has leaked resources.
    pub(super) fn check_the_end(&mut self) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            if !node.alive {
                continue;
            }
            let (uploads, downloads) = (node.tracker.uploads(), node.tracker.downloads());
            let waits = node.end.is_none() && !node.liar;
            if waits {
                self.violation(&format!("node {index} waits for ever"));
            } else if !self.nodes.iter().any(SimNode::is_waited_for) && uploads + downloads > 0 {
                self.violation(&format!(
                    "node {index} holds {uploads} uploads and {downloads} downloads after the run"
                ));
            }
        }
    }

    /// Records the result of a node's download. The first result wins.
    pub(super) fn ends(&mut self, node: usize, end: DownloadEnd) {
        self.note(
            match end {
                DownloadEnd::Complete { .. } => "done",
                DownloadEnd::Failed { .. } => "fail",
            },
            node,
            0,
        );
        self.nodes[node].end.get_or_insert(end);
        self.may_be_over = true;
    }
}
