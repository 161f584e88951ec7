//! Decides when a node reads the source although the cluster has the file.

pub(crate) mod budget;
pub(crate) mod races;
pub(crate) mod zone_routes;
