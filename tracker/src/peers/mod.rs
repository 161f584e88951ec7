//! What a node knows about the other members, for all its tasks.

pub(crate) mod announced_holders;
pub(crate) mod failure_detector;
pub(crate) mod membership;
pub(crate) mod outliers;
pub(crate) mod preferred;
