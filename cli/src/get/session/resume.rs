//! Goes on in the draft that a killed command or a lost node has left.

use dfnode_node::get::Fetch;

use super::Session;
use crate::exit::{Exit, ExitError};
use crate::get::node::output_offer;
use crate::get::output::Output;

/// A node that stops has the time to copy a draft with fewer bytes into its cache.
const WORTH_KEEPING_BYTES: u64 = 64 * 1024 * 1024;

impl Session<'_> {
    /// Keeps a large draft that holds the only copy of its bytes, if another try may get past `exit`.
    pub(super) fn keep_draft(&mut self, exit: Exit) {
        let may_pass = !matches!(
            exit,
            Exit::DigestMismatch | Exit::NoSpace | Exit::NotFound | Exit::Usage
        );
        if may_pass
            && self.is_embedded
            && self.reached >= WORTH_KEEPING_BYTES
            && let Some(draft) = self.output.as_mut().and_then(Output::take_leftover)
            && let Some(lock) = self.lock.take()
        {
            lock.abandon(draft);
        }
    }

    /// Has the node verify such a draft before an attempt at `request`. One that it does not take is removed.
    pub(super) async fn prepare_resuming(&mut self, request: &Fetch) -> Result<(), ExitError> {
        if request.range.is_some() {
            return Ok(());
        }
        let of_others = self.lock.as_mut().and_then(|lock| lock.leftover.take());
        let own = self.output.as_mut().and_then(Output::take_leftover);
        if let Some(leftover) = own.or(of_others)
            && let Some(path) = leftover.path()
            && self
                .unless_stopped(Box::pin(output_offer::draft(self.shared, request, path)))
                .await?
            && let Some(output) = &mut self.output
        {
            output.resume_in(leftover);
        }
        Ok(())
    }
}
