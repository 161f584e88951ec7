//! Goes on in the draft that a killed command or a lost node has left.

use dfnode_node::get::Fetch;

use super::Session;
use crate::exit::Failure;
use crate::get::offer;
use crate::get::output::Output;

impl Session<'_> {
    /// Has the node verify such a draft before an attempt at `request`. One that it does not take is removed.
    pub(super) async fn prepare_resuming(&mut self, request: &Fetch) -> Result<(), Failure> {
        if request.range.is_some() {
            return Ok(());
        }
        let of_others = self.lock.as_mut().and_then(|lock| lock.leftover.take());
        let own = self.output.as_mut().and_then(Output::take_leftover);
        if let Some(leftover) = own.or(of_others)
            && let Some(path) = leftover.path()
            && self
                .unless_stopped(Box::pin(offer::draft(self.shared, request, path)))
                .await?
            && let Some(output) = &mut self.output
        {
            output.resume_in(leftover);
        }
        Ok(())
    }
}
