//! Remembers where each block of a task came from, and describes the task's pieces.

use std::collections::BTreeMap;

use dfnode_api::names::Confidential;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockIndex, PieceIndex, TaskId, Tracker as _};

use super::Tasks;
use crate::driver::context::Machines;
use crate::telemetry::pieces::{MAX_LISTED, NextPull, Piece, Pieces};

/// The suppliers of one version's blocks.
#[derive(Default)]
pub(super) struct Suppliers {
    /// The number of each peer, in the order of their first blocks.
    peers: BTreeMap<PeerId, usize>,
    /// The number of each block's peer, or `None` for the source.
    by_block: BTreeMap<BlockIndex, Option<usize>>,
}

impl Suppliers {
    /// Records a block. Returns whether it is the first from a peer.
    pub(super) fn add(&mut self, block: BlockIndex, sender: Option<PeerId>) -> bool {
        let known = self.peers.len();
        let number = sender.map(|peer| *self.peers.entry(peer).or_insert(known));
        self.by_block.insert(block, number);
        self.peers.len() > known
    }

    pub(super) fn count_peers(&self) -> usize {
        self.peers.len()
    }
}

impl Tasks {
    /// Describes a task's pieces from `first` on, once its length is known.
    pub(in crate::driver) fn pieces(
        &self,
        now: Now,
        machines: &mut Machines,
        task: TaskId,
        first: u32,
    ) -> Option<Confidential<Pieces>> {
        let view = self.view(machines, task, None)?;
        let layout = self.entries.peek(&task, |it| it.meta.clone())??.layout;
        let (count, held) = (layout.pieces()?, self.context.store.held(task));
        let has = |block| held.as_ref().is_some_and(|it| it.written.contains(block));
        let pieces = self.entries.peek(&task, |entry| {
            let Suppliers { peers, by_block } = &entry.suppliers;
            let peers: BTreeMap<_, _> = peers.iter().map(|(peer, at)| (*at, peer)).collect();
            let describe = |number| {
                let mut piece = Piece {
                    number,
                    ..Piece::default()
                };
                for block in layout.blocks_of(PieceIndex(number)).map(BlockIndex) {
                    let range = layout.range_of(block);
                    let bytes = range.end - range.start;
                    piece.length += bytes;
                    piece.done += if has(block) { bytes } else { 0 };
                    match by_block
                        .get(&block)
                        .map(|it| it.and_then(|at| peers.get(&at)))
                    {
                        Some(Some(peer)) => {
                            *piece.from_peers.entry(peer.to_string()).or_default() += bytes;
                        }
                        Some(None) => piece.from_source += bytes,
                        None => {}
                    }
                }
                piece
            };
            (first..count).take(MAX_LISTED).map(describe).collect()
        })?;
        let next = machines.tracker.pull_piece(now, &task).map(|it| NextPull {
            piece: it.piece.0,
            block: it.block.0,
            peer: it.from.to_string(),
        });
        Some(view.map(|_| Pieces {
            count,
            pieces,
            next,
        }))
    }
}
