//! The documented items that 7c31f878 has and 31c72291 lacks.

use std::ops::Range;

use dfnode_gossip::{Now, PeerId};
use dfnode_node::Settings;
use dfnode_tracker::{BlockIndex, PieceIndex, PiecePull, TaskId, Tracker as _, VersionId};
use url::Url;

use super::Stub;

structs! {
    PiecePull { from: PeerId, version: VersionId, piece: PieceIndex, block: BlockIndex, range: Range<u64> }
}

traits! {
    PiecePull: [Clone, PartialEq, Eq];
}

methods! {
    impl Stub {
        fn pull_piece(this: &mut Stub, now: Now, task: &TaskId) -> Option<PiecePull>;
    }
    impl Settings {
        fn same_readers(this: &Settings) -> Vec<Url>;
        fn set_same_readers(this: &mut Settings, value: Vec<Url>);
    }
}
