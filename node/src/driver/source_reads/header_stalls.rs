//! Keeps one caller's headers from holding up the others, because a source may stall one user agent on purpose.
//!
//! The read is replaced only if the source answers a later request without those headers first. A source that is slow
//! for everybody thus keeps the request that it has accepted.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::{Extent, SourceFailure};
use futures::FutureExt as _;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::SourceReads;
use super::requests::Report;
use crate::driver::context::StateMachines;
use crate::driver::tasks::Tasks;

/// After this long without a response, the source is also asked on behalf of a caller without headers.
const ASK_PLAINLY_AFTER: Duration = Duration::from_secs(10);

/// The state of a read with a caller's own headers, until the source responds.
pub(super) enum UnansweredRead {
    /// The request was made at this time.
    Since(Now),
    /// A request without the headers runs until this is dropped.
    Compared { _stop: DropGuard },
}

impl SourceReads {
    /// Sends a request without headers beside each overdue read, if a caller without headers waits for it.
    pub(in crate::driver) fn compare_unanswered(
        &mut self,
        now: Now,
        machines: &StateMachines,
        tasks: &Tasks,
    ) {
        for (&key, read) in &mut self.running {
            if let Some(UnansweredRead::Since(since)) = read.unanswered
                && now - since >= ASK_PLAINLY_AFTER
                && let Some((_, next)) = machines.access.reader_of(key.task, tasks.meta(key.task))
                && next.request.headers.is_empty()
            {
                let request = next.request.for_source(Extent::Probe, Vec::new());
                let (context, stop) = (self.context.clone(), CancellationToken::new());
                read.unanswered = Some(UnansweredRead::Compared {
                    _stop: stop.clone().drop_guard(),
                });
                let ask = Box::pin(async move {
                    // A refusal is an answer too, and the caller should get it. A busy source may just allow one request.
                    match context.source.fetch_sample(&request, 0..1).await {
                        Err(SourceFailure::Busy { .. }) => {}
                        Ok(_) | Err(_) => {
                            context.report(Report::PlainRequestAnswered { key }).await;
                        }
                    }
                });
                self.context
                    .spawn(stop.run_until_cancelled_owned(ask).map(drop));
            }
        }
    }
}
