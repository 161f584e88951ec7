//! Tracks blocks that were read from the source but have not reached a neighbour yet.
//!
//! Reports travel faster than blocks, so a reader can die as the only holder of blocks that it has reported. The
//! coordinator would notice only seconds later, when neighbours miss them. It therefore keeps the lease open until the
//! blocks have spread.
//!
//! A reader reports a finished lease until its blocks reach a peer, or for `SPREAD_TIMEOUT`. After `LEASE_TIMEOUT`
//! without a report, the unread part is leased again, with the blocks that no neighbour had. A reassigned lease
//! excludes reported blocks, and skips leading ones that the new reader or a live neighbour has.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::Task;
use crate::context::Context;
use crate::file::ids::VersionId;
use crate::protocol::message::{Extent, Lease, LeaseEnd, LeaseReport, Message};
use crate::source_read::{REPORT_PERIOD, Read};

/// Blocks that no neighbour fetches within this time are assumed to be unwanted and are reported as spread.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of finished reads that are tracked until they spread.
const MAX_SPREADING: usize = 4;

/// A finished read and its trailing blocks that have not spread.
#[derive(Debug)]
pub(super) struct UnspreadBlocks {
    version: VersionId,
    run: Range<u32>,
    bytes: u64,
    report_at: Now,
    until: Now,
}

impl Task {
    /// The block up to which a read has spread. If it cannot be resumed, all blocks read count as spread.
    pub(super) fn spread_to(&self, read: &Read) -> u32 {
        let is_resumable = read
            .meta
            .as_ref()
            .is_some_and(|meta| meta.ranges && !meta.single);
        if is_resumable {
            self.session.spread_to(read.run.start..read.done_to)
        } else {
            read.done_to
        }
    }

    /// Starts tracking the unspread blocks of a finished read. Returns the block up to which it has spread.
    pub(super) fn begin_spreading(&mut self, now: Now, lease: u64) -> u32 {
        let Some(read) = self.reads.get(&lease) else {
            return 0;
        };
        let spread_to = self.spread_to(read);
        let version = read.meta.as_ref().map(|meta| meta.version);
        if spread_to < read.done_to
            && let Some(version) = version
        {
            if self.spreading.len() >= MAX_SPREADING {
                return read.done_to;
            }
            let spreading = UnspreadBlocks {
                version,
                run: spread_to..read.done_to,
                bytes: read.bytes,
                report_at: now + REPORT_PERIOD,
                until: now + SPREAD_TIMEOUT,
            };
            self.spreading.insert(lease, spreading);
        }
        spread_to
    }

    /// Reports to the coordinator how far finished reads have spread.
    pub(super) fn tick_spreading(&mut self, cx: &mut Context<'_>) {
        if self.spreading.values().all(|one| cx.now < one.report_at) {
            return;
        }
        let unspread = self.session.unspread();
        let coordinator = self.registration.coordinator();
        let version = self.version();
        let (task, session) = (self.id, &self.session);
        self.spreading.retain(|lease, one| {
            if version != Some(one.version) {
                return false;
            }
            if cx.now < one.report_at {
                return true;
            }
            one.report_at = cx.now + cx.multiplier().period(REPORT_PERIOD);
            if cx.now < one.until {
                one.run.start = session.spread_to(one.run.clone());
            } else {
                one.run.start = one.run.end;
            }
            if let Some(coordinator) = coordinator {
                let report = LeaseReport {
                    task,
                    lease: *lease,
                    read_to: one.run.start,
                    bytes: one.bytes,
                    meta: None,
                    unspread,
                    end: Some(LeaseEnd::Done),
                };
                cx.send(coordinator, Message::LeaseReport(report));
            }
            !one.run.is_empty()
        });
    }

    /// Leases whose blocks are all read, for a coordinator that did not grant them.
    pub(super) fn spreading(&self) -> impl Iterator<Item = Lease> + '_ {
        let leases = self.spreading.iter();
        leases.filter_map(|(id, one)| {
            let meta = self.session.meta.clone();
            let meta = meta.filter(|meta| meta.version == one.version)?;
            let run = one.run.clone();
            let extent = Extent::Blocks { meta, run };
            Some(Lease { id: *id, extent })
        })
    }

    pub(super) fn spreading_timeout(&self) -> Option<Now> {
        self.spreading.values().map(|one| one.report_at).min()
    }
}
