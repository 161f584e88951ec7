//! Tells the node how far each folder of a command is, so that its views show a folder as one download.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dfnode_node::ambient::seed;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::Totals;
use dfnode_node::ops::ReportBatch;
use dfnode_source::supply::FILE_SCHEME;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::plan::{Item, Plan};
use super::report::Report;
use super::shared::Shared;

/// The limit on the folders that are reported. The files of further ones are shown by themselves.
const MAX_FOLDERS: usize = 16;
const PERIOD: Duration = Duration::from_secs(1);
/// No download depends on a report.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The report of each folder, by the index of its base.
#[derive(Debug, Default)]
pub(super) struct Reporter(Mutex<BTreeMap<usize, ReportBatch>>);

async fn send(shared: &Shared, report: &ReportBatch) -> Option<()> {
    let sending = async { shared.finder.lock().await.tell(report).await };
    timeout(TIMEOUT, Box::pin(sending)).await.ok()??.ok()
}

impl Reporter {
    /// Announces the folders of the first round, and marks their requests. An older node would refuse such a mark.
    pub(super) async fn begin(&self, shared: &Shared, plan: &mut Plan) -> Option<()> {
        for (base, listed) in std::mem::take(&mut plan.listed)
            .into_iter()
            .take(MAX_FOLDERS)
        {
            let url = if listed.url.scheme() == FILE_SCHEME {
                listed.url.clone()
            } else {
                shared.opener.open(listed).await.ok()?.request.url.clone()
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
            self.0.lock().insert(base, report);
        }
        Some(())
    }

    /// Counts the files of a round.
    pub(super) fn add_round(&self, plan: &Plan) {
        let mut reports = self.0.lock();
        for item in plan.items.values() {
            if let Some(ReportBatch { totals, .. }) = reports.get_mut(&item.base) {
                let both = totals.bytes.zip(item.entry.length);
                totals.bytes = both.map(|(sum, length)| sum.saturating_add(length));
                totals.files += 1;
            }
        }
    }

    /// Notes that no further round follows.
    pub(super) fn end_listing(&self) {
        for report in self.0.lock().values_mut() {
            report.totals.is_growing = false;
        }
    }

    /// Counts a file that is done. One that was right already needs no bytes.
    pub(super) fn add_file(&self, item: &Item, report: &Report) {
        if let Some(ReportBatch { totals, .. }) = self.0.lock().get_mut(&item.base) {
            totals.done_files += 1;
            if report.is_unchanged() {
                let length = item.entry.length.unwrap_or(0);
                totals.bytes = totals.bytes.map(|it| it.saturating_sub(length));
            } else {
                totals.done_bytes += report.bytes();
            }
        }
    }

    pub(super) async fn keep_reporting(&self, shared: &Shared) -> Infallible {
        loop {
            self.report(shared, false).await;
            sleep(PERIOD).await;
        }
    }

    pub(super) async fn report(&self, shared: &Shared, has_ended: bool) -> Option<()> {
        let reports: Vec<_> = self.0.lock().values().cloned().collect();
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
}
