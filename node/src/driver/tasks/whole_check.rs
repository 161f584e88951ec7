//! Computes the digests of a complete file, outside the loop.

use dfnode_store::{ReadError, whole_digest};
use dfnode_tracker::{Digest, Meta, TaskId};

use crate::driver::callers::session::same_kind;
use crate::driver::{DriverContext, Report};

/// Reports the file's digests of the `wanted` kinds, or else its damaged blocks.
pub(in crate::driver) async fn run(
    context: &DriverContext,
    task: TaskId,
    meta: Meta,
    wanted: &[Digest],
) {
    let found = whole_digest::of_task(&context.store, task, &meta, wanted).await;
    let differs = |got: &Digest| wanted.iter().any(|one| same_kind(got, one) && got != one);
    let is_wrong = found.as_ref().is_ok_and(|found| found.iter().any(differs));
    // Rule out local disk damage before suspecting a signer.
    if is_wrong && report_damage(context, task).await.unwrap_or_default() {
        return;
    }
    let report = Report::Checked {
        task,
        version: meta.version,
        found: found.map_err(|error| error.to_string()),
    };
    context.report(report).await;
}

/// Audits the whole file. Returns whether any block was damaged.
async fn report_damage(context: &DriverContext, task: TaskId) -> Result<bool, ReadError> {
    let damaged = context.store.audit(task, 0..u64::MAX).await?;
    for &block in &damaged {
        context.report(Report::Damaged { task, block }).await;
    }
    Ok(!damaged.is_empty())
}
