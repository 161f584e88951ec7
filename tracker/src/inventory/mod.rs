//! Locates cached files that are not being downloaded.
//!
//! A node may hold a hundred thousand idle files. It lists them to their coordinators in batches (`outbox`), both
//! periodically and when their ranks change (`rounds`, `churn`). Coordinators index the holders (`index`), so that a
//! host that wants such a file is directed to a holder instead of the source.

mod churn;
mod index;
mod outbox;
mod rounds;

pub(crate) use self::churn::Churn;
pub(crate) use self::index::Index;
pub(crate) use self::outbox::{MAX_LISTED, Outbox};
pub(crate) use self::rounds::{Rounds, SCAN_BATCH};

/// The number of coordinators to which each file is listed. The second covers a restart of the first.
pub(crate) const TOLD_COORDINATORS: usize = 2;
