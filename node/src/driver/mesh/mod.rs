//! Links to peers, and membership. Knows no task.

pub(super) mod address_check;
pub(super) mod generation;
pub(super) mod host_check;
pub(super) mod joining;
pub(super) mod links;
pub(super) mod own_address;
pub(super) mod peers;
pub(super) mod syncs;
pub(super) mod twins;
