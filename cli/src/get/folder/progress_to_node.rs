//! Tells the node how far each folder of a command is, so that its views show a folder as one download.

use std::convert::Infallible;
use std::time::Duration;

use dfnode_node::ambient::seed;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::Totals;
use dfnode_node::ops::ReportBatch;
use dfnode_source::caller_source::FILE_SCHEME;
use tokio::time::{sleep, timeout};

use super::plan::{Item, Plan};
use crate::get::context::CommandContext;
use crate::get::report::Report;

/// The limit on the folders that are reported. The files of further ones are shown by themselves.
const MAX_FOLDERS: usize = 16;
const PERIOD: Duration = Duration::from_secs(1);
/// No download depends on a report.
const TIMEOUT: Duration = Duration::from_secs(2);

async fn send(shared: &CommandContext, report: &ReportBatch) -> Option<()> {
    let sending = async { shared.finder.lock().await.tell(report).await };
    timeout(TIMEOUT, Box::pin(sending)).await.ok()??.ok()
}

/// Announces the folders of the first round, and marks their requests. An older node would refuse such a mark.
pub(in crate::get) async fn begin(shared: &CommandContext, plan: &mut Plan) -> Option<()> {
    for (base, listed) in std::mem::take(&mut plan.listed)
        .into_iter()
        .take(MAX_FOLDERS)
    {
        let url = if listed.url.scheme() == FILE_SCHEME {
            listed.url.clone()
        } else {
            shared.preparer.open(listed).await.ok()?.request.url.clone()
        };
        let report = ReportBatch {
            request: Fetch::new(url),
            number: seed() | 1 << 32,
            totals: Totals {
                bytes: Some(0),
                is_growing: true,
                ..Totals::default()
            },
            has_ended: false,
        };
        send(shared, &report).await?;
        let request = &mut plan.bases[base].0;
        *request = request.clone().in_batch(Some(report.number));
        shared.folders.lock().insert(base, report);
    }
    Some(())
}

/// Counts the files of a round.
pub(in crate::get) fn add_round(shared: &CommandContext, plan: &Plan) {
    let mut reports = shared.folders.lock();
    for item in plan.items.values() {
        if let Some(ReportBatch { totals, .. }) = reports.get_mut(&item.base) {
            let both = totals.bytes.zip(item.entry.length);
            totals.bytes = both.map(|(sum, length)| sum.saturating_add(length));
            totals.files += 1;
        }
    }
}

/// Notes that no further round follows.
pub(in crate::get) fn end_listing(shared: &CommandContext) {
    for report in shared.folders.lock().values_mut() {
        report.totals.is_growing = false;
    }
}

/// Counts a file that is done. One that was right already needs no bytes.
pub(in crate::get) fn add_file(shared: &CommandContext, item: &Item, report: &Report) {
    if let Some(ReportBatch { totals, .. }) = shared.folders.lock().get_mut(&item.base) {
        totals.done_files += 1;
        if report.is_unchanged() {
            let length = item.entry.length.unwrap_or(0);
            totals.bytes = totals.bytes.map(|it| it.saturating_sub(length));
        } else {
            totals.done_bytes += report.bytes();
        }
    }
}

pub(in crate::get) async fn keep_reporting(shared: &CommandContext) -> Infallible {
    loop {
        report(shared, false).await;
        sleep(PERIOD).await;
    }
}

pub(in crate::get) async fn report(shared: &CommandContext, has_ended: bool) -> Option<()> {
    let reports: Vec<_> = shared.folders.lock().values().cloned().collect();
    for report in reports {
        send(
            shared,
            &ReportBatch {
                has_ended,
                ..report
            },
        )
        .await?;
    }
    Some(())
}
