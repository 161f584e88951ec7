//! Locates cached files that are not being downloaded.
//!
//! A node may hold a hundred thousand idle files. It lists them to their coordinators in batches (`outbox`), both
//! periodically and when their ranks change (`rounds`, `churn`). Coordinators index the holders (`index`), so that a
//! host that wants such a file is directed to a holder instead of the source.
//!
//! Every five minutes a node lists each idle file to its first two ranks, one `Inventory` at a time. In a large cluster
//! it spreads those messages over the period. A new or restarted rank gets them within 5 s, and finding its files does
//! not take a ranking of each (`rebalance_filter`). Entries last 10 to 20 minutes. A coordinator that does not acknowledge them,
//! like the first 0.1.0, gets one `Register` per file.
//!
//! After a node has used one or two thousand other files, it compacts an idle one, and sends its neighbours `Bye`.
//!
//! For a file without a table, the coordinator sends `Report` to up to three listed holders before it uses the source.
//! A new rank 1 has no inventories, so the ranks that it probes `Redirect` up to three holders to it. Without a table
//! they leave the probe unanswered, so that it waits.

mod churn;
mod index;
mod outbox;
mod rebalance_filter;
mod rounds;

pub(crate) use self::churn::Churn;
pub(crate) use self::index::Index;
pub(crate) use self::outbox::{MAX_LISTED, Outbox};
pub(crate) use self::rebalance_filter::RebalanceFilter;
pub(crate) use self::rounds::{Round, Rounds, SCAN_BATCH, SCAN_SCORES};

/// The number of coordinators to which each file is listed. The second covers a restart of the first.
pub(crate) const TOLD_COORDINATORS: usize = 2;
