//! The documented items that 31c72291 has and b56eb0df lacks.

use dfnode_gossip::{Gossip, PeerId};
use dfnode_proxy::Usage;

fields! {
    Usage { from_parent: u64 }
}

methods! {
    impl Gossip {
        fn has_left(this: &Gossip, peer: &PeerId) -> bool;
    }
}
