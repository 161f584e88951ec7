//! Compares a download with what was expected of it: the listing's length, a checksum, and the requested range.

use std::time::Duration;

use anyhow::anyhow;
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::Selection;
use dfnode_node::get::{CacheFile, GetSummary, SourcePolicy};
use dfnode_source::hubs::{HubPath, is_hash};

use super::{AttemptFailure, Session};
use crate::checksum::Checksum;
use crate::exit::{Exit, ExitError};
use crate::get::folder::{listing, listing_comparison};
use crate::get::output::{Output, is_stdout};
use crate::interrupt::interrupted;
use crate::print;

impl Session<'_> {
    /// Compares the length of a complete download with the listing's. Returns any warning for the user.
    pub(super) async fn check_listed_length(
        &mut self,
        summary: &GetSummary,
    ) -> Result<Option<String>, AttemptFailure> {
        let entry = self.keep.as_ref().and_then(|keep| keep.entry.clone());
        let Some(entry) = entry.filter(|entry| entry.length != Some(summary.bytes)) else {
            return Ok(None);
        };
        if self.request.source == SourcePolicy::Never {
            // The caller accepts whichever version the cluster has.
            return Ok(None);
        }
        if self.request.max_age != Some(Duration::ZERO) {
            self.write(0, |output| {
                output.restart();
                Ok(())
            })
            .await?;
            return Err(AttemptFailure::Outdated);
        }
        let checking =
            listing_comparison::check_change(self.shared, self.request.clone(), &entry, summary);
        let checked = self.stop.run_until_cancelled(checking).await;
        checked
            .unwrap_or_else(|| Err(interrupted()))
            .map_err(AttemptFailure::Failed)
    }

    /// Says what the branch of a single file has meant during an outage. Fails if that would replace a differing file,
    /// and a later commit was passed over.
    pub(super) async fn check_going_back(
        &mut self,
        summary: &GetSummary,
    ) -> Result<(), AttemptFailure> {
        let url = &self.request.url;
        if !summary.is_unconfirmed()
            || url.scheme() != "hf"
            || matches!(HubPath::of(url), Some(Ok(it)) if is_hash(&it.revision))
        {
            return Ok(());
        }
        let Some((page, meaning)) =
            listing::recall(self.shared, &self.request, &Selection::default()).await
        else {
            return Ok(());
        };
        if !self.shared.is_quiet {
            print::note(&meaning);
        }
        let path = self.output.as_ref().map(|it| it.path().to_owned());
        if let (Some(path), [entry], true) = (path, &page.entries[..], meaning.may_be_outdated)
            && !is_stdout(&path)
            && self.request.range.is_none()
            && listing_comparison::differs(&path, entry).await
        {
            return Err(AttemptFailure::Failed(listing_comparison::not_overwritten(
                &path, &meaning,
            )));
        }
        Ok(())
    }

    /// Whether the user's digest has rejected a cached version, which the source may have replaced since. A stream
    /// that has begun cannot take another version.
    pub(super) fn may_be_outdated(&self, failure: &ExitError) -> bool {
        matches!(failure.exit, Exit::DigestMismatch)
            && self.checksum.is_some()
            && !self.output.as_ref().is_some_and(Output::has_streamed)
            && self.report.from_source == 0
            && self.request.source != SourcePolicy::Never
            && self.request.max_age != Some(Duration::ZERO)
    }

    /// The digest that this process checks.
    pub(super) fn own_checksum(&self) -> Option<&Checksum> {
        self.checksum
            .as_ref()
            .filter(|_| self.request.digest.is_none())
    }

    /// Checks the complete `file` against the checksum, if there is one.
    pub(super) async fn verify(
        &mut self,
        file: Option<CacheFile>,
        length: u64,
    ) -> Result<(), ExitError> {
        let Some(checksum) = self.own_checksum().cloned() else {
            return Ok(());
        };
        let file = file.ok_or_else(|| anyhow!("the node delivered no file to verify"))?;
        let stop = self.stop.clone();
        spawn_blocking(move || checksum.verify(&file.0, length, &stop)).await?
    }

    /// Rejects a range that starts past the end of the file.
    pub(super) fn check_range(&self, length: Option<u64>) -> Result<(), ExitError> {
        match (self.request.range, length) {
            (Some((first, _)), Some(length)) if first >= length && first > 0 => {
                Err(ExitError::usage(format!(
                    "the file ends before the range begins: it has {length} bytes"
                )))
            }
            _ => Ok(()),
        }
    }
}
