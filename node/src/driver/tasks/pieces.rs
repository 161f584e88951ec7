//! Describes a task's pieces, and where they came from.

use std::collections::BTreeMap;

use dfnode_api::names::Confidential;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockIndex, PieceIndex, TaskId, Tracker as _};

use super::Tasks;
use super::block_origins::Suppliers;
use crate::driver::context::StateMachines;
use crate::telemetry::pieces::{MAX_LISTED, NextPull, Piece, PieceList};

impl Tasks {
    /// Describes a task's pieces from `first` on, once its length is known.
    pub(in crate::driver) fn pieces(
        &self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        first: u32,
    ) -> Option<Confidential<PieceList>> {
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
        Some(view.map(|_| PieceList {
            count,
            pieces,
            next,
        }))
    }
}
