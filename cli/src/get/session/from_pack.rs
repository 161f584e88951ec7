//! Writes an output from a pack, in place of a download.

use dfnode_node::get::GetProgress;

use super::{AttemptFailure, Session};
use crate::exit::{Exit, ExitError};
use crate::get::packs::slice::PackSlice;

impl Session<'_> {
    /// Returns `None` if the file must be downloaded after all, which also reports a fault of the output.
    pub(super) async fn write_slice(
        &mut self,
        slice: PackSlice,
    ) -> Option<Result<Exit, ExitError>> {
        let (keep, output) = (self.keep.as_mut()?, self.output.as_mut()?);
        if !output.is_file() || keep.holds(keep.expected?).ok()? {
            return None;
        }
        output.stamp = keep.stamp_to_put();
        match self.copy(slice).await {
            Ok(()) => Some(Ok(Exit::Ok)),
            Err(AttemptFailure::Failed(failure)) if self.output.is_none() => Some(Err(failure)),
            Err(_) => {
                self.output.as_mut()?.take_all();
                None
            }
        }
    }

    async fn copy(&mut self, slice: PackSlice) -> Result<(), AttemptFailure> {
        let PackSlice {
            pack,
            offset,
            summary,
            saved,
        } = slice;
        let part = (offset, offset + summary.bytes);
        self.write(0, move |output| output.start_part(&pack, part))
            .await?;
        self.progress.show(&GetProgress {
            done_bytes: summary.bytes,
            length: Some(summary.bytes),
            from_peers: summary.from_peers,
            from_source: summary.from_source,
            from_cache: summary.from_cache,
            peers: summary.peers,
            ..GetProgress::default()
        });
        self.done(summary).await?;
        self.report.set_saved(saved);
        Ok(())
    }
}
