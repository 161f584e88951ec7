//! Takes the bytes of requested blocks from the download limits, and holds the blocks that arrive ahead of them.
//!
//! A task makes one payment at a time, so it has one share of the host's limit, as a source read has.

use dfnode_base::limits::TransferLimiter;
use dfnode_gossip::Now;
use dfnode_tracker::{LocalTracker, TaskId};

use super::{Exchange, RateLimitCharged, ReceivedBlock, Report};
use crate::driver::tasks::Tasks;

/// The most turns at the limit that one payment takes. Smaller payments would wake the event loop more often.
const TURNS_PER_PAYMENT: u64 = 8;

impl Exchange {
    /// Begins to pay for a task's requests, unless it has no limit or is already paying.
    pub(in crate::driver) fn pay(&mut self, tracker: &LocalTracker, tasks: &Tasks, task: TaskId) {
        if !self.payments.contains_key(&task) && tracker.unpaid_bytes(&task) > 0 {
            let of_host = TransferLimiter::new(self.context.limits.download.clone());
            self.begin_payment(tracker, tasks, task, of_host);
        }
    }

    fn begin_payment(
        &mut self,
        tracker: &LocalTracker,
        tasks: &Tasks,
        task: TaskId,
        of_host: TransferLimiter,
    ) {
        let of_task = TransferLimiter::new(tasks.limiter(&task));
        let turn = of_task.turn_bytes().min(of_host.turn_bytes());
        let bytes = tracker
            .unpaid_bytes(&task)
            .min(turn.saturating_mul(TURNS_PER_PAYMENT));
        if bytes == 0 {
            return;
        }
        self.payments.insert(task, Vec::new());
        let context = self.context.clone();
        self.context.spawn(async move {
            tokio::join!(of_task.take(bytes), of_host.take(bytes));
            context
                .report(Report::Paid(RateLimitCharged {
                    task,
                    bytes,
                    of_host,
                }))
                .await;
        });
    }

    pub(super) fn handle_paid(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        paid: RateLimitCharged,
    ) {
        let held = self.payments.remove(&paid.task).unwrap_or_default();
        tracker.handle_paid(now, &paid.task, paid.bytes);
        self.begin_payment(tracker, tasks, paid.task, paid.of_host);
        for received in held {
            self.admit_when_paid(now, tracker, tasks, received);
        }
    }

    /// Admits a block now, or after the payment that covers it.
    pub(super) fn admit_when_paid(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        received: ReceivedBlock,
    ) {
        let ReceivedBlock { from, header, .. } = received;
        // The limit may be newer than the request.
        self.pay(tracker, tasks, header.task);
        if let Some(held) = self.payments.get_mut(&header.task)
            && tracker.hold_if_unpaid(&from, &header.task, header.block)
        {
            held.push(received);
        } else {
            self.admit_block(now, tracker, tasks, received);
        }
    }
}
