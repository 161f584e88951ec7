//! Several nodes: membership, sharing, and peers that die, pause or lie.

mod addresses;
mod clones;
mod compression;
mod crowd;
mod deaths;
mod deltas;
mod events;
mod joining;
mod liars;
mod membership;
mod parents;
mod pauses;
mod removal;
mod strangers;
