//! The documented items that b56eb0df has and 2059bc71 lacks.

use dfnode_node::notes::{Found, Note, Reach};
use dfnode_node::ops::{Page, Removed};
use dfnode_proxy::Unshared;
use dfnode_tracker::WaitReason;

fields! {
    Found { of_job: Option<Note>, of_pins: Vec<Note>, of_preheats: Vec<Note> }
    Removed { freed_bytes: u64, files: u32, needed: u32 }
}

variants! {
    Reach { Here }
    WaitReason { Digest }
}

traits! {
    Unshared: [Default];
}

methods! {
    impl Page {
        fn is_unconfirmed(this: &Page) -> bool;
    }
}
