//! Looks at what is there, waits for any other writer, looks again, and only then downloads.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfnode_content::safe_output_path::Destination;
use dfnode_node::ambient::Clock;
use dfnode_node::get::{GetError, SourcePolicy};
use dfnode_source::Pause;
use dfnode_source::hubs::HubPath;
use tokio::time::{sleep, timeout};

use super::{GRACE, Session, unwritable};
use crate::exit::{Exit, ExitError};
use crate::get::folder::listing;
use crate::get::folder::plan::lasting_name;
use crate::get::node::output_offer;
use crate::get::output::default_name::unescape;
use crate::get::output::up_to_date::ExpectedContent;
use crate::get::output::up_to_date_check::UpToDateCheck;
use crate::get::output::{LockOutcome, Output, Waiter, hold, lacks_space};
use crate::get::request;
use crate::interrupt::interrupted;

/// The first and the longest pause before asking for a lock again.
const LOCK_PERIODS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(200)];
/// After this long the user is told why the command waits.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How long and how often a file is tried while the disk is full.
const ROOM_TIMEOUT: Duration = Duration::from_secs(3);
const ROOM_PERIOD: Duration = Duration::from_millis(500);
/// From this length on, a hub's single file is worth a request for its digest.
const WORTH_LISTING_BYTES: u64 = 1024 * 1024;
/// How long that request may take. The download does not depend on it.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

impl Session<'_> {
    /// Like [`Self::run`], for the one file of a command, which may be there already or have other writers.
    pub(in crate::get) async fn run_alone(
        &mut self,
        destination: &Destination,
    ) -> Result<Exit, ExitError> {
        let held = hold(destination).map_err(unwritable)?;
        let output = self.open_output(&destination.path, held)?;
        if let Some(sums) = self.sums.take() {
            let limit = self.request.timeout.map_or(Duration::MAX, |it| it + GRACE);
            let found = timeout(limit, Box::pin(self.find_digest(sums))).await;
            let checksum = found.map_err(|_| GetError::Timeout)??;
            request::expect(&mut self.request, &checksum);
            self.checksum = Some(checksum);
        }
        if !output.is_file() {
            return Box::pin(self.run_into(output)).await;
        }
        let mut wanted = ExpectedContent::default();
        if self.request.range.is_none() && self.request.source != SourcePolicy::Only {
            wanted = match self.checksum.clone() {
                Some(checksum) => ExpectedContent::of_checksum(checksum),
                None => self.ask_hub(&destination.path).await.unwrap_or_default(),
            };
            let name = lasting_name(&self.request, false);
            // Only the digest can tell that a file has it.
            self.keep = Some(UpToDateCheck::new(
                destination.clone(),
                name,
                self.checksum.is_some(),
            ));
        }
        if self.finds(&mut wanted, destination).await? {
            return Ok(Exit::Ok);
        }
        self.run_in_turn(output, &mut wanted, destination, None)
            .await
    }

    /// Like [`Self::run`], with the lock by which the next command finds the draft if this one is killed.
    pub(in crate::get) async fn run_locked(
        &mut self,
        destination: &Destination,
    ) -> Result<Exit, ExitError> {
        let held = hold(destination).map_err(unwritable)?;
        let output = self.open_output(&destination.path, held)?;
        if !output.is_file() {
            return Box::pin(self.run_into(output)).await;
        }
        let mut wanted = ExpectedContent::default();
        self.run_in_turn(output, &mut wanted, destination, None)
            .await
    }

    /// What the hub lists for a large single file that may be there already.
    async fn ask_hub(&mut self, path: &Path) -> Option<ExpectedContent> {
        let url = &self.request.url;
        if self.request.source != SourcePolicy::Auto
            || HubPath::of(url).is_none()
            || fs::metadata(path).ok()?.len() < WORTH_LISTING_BYTES
        {
            return None;
        }
        let ((above, name), mut folder) = (url.path().rsplit_once('/')?, self.request.clone());
        folder.url.set_path(&format!("{above}/"));
        let listing = listing::page_after(self.shared, folder, None, Pause::MAX_IN_A_ROW);
        let limited = timeout(LISTING_TIMEOUT, Box::pin(listing));
        let page = self.stop.run_until_cancelled(limited).await?.ok()?.ok()?;
        let name = unescape(name);
        let entry = page.entries.iter().find(|it| it.path == name)?;
        self.listed_digest.clone_from(&entry.tag);
        (!page.is_unconfirmed()).then(|| ExpectedContent::of_hub(entry))
    }

    /// Returns whether `destination` is right, and then reports it so.
    pub(in crate::get) async fn finds(
        &mut self,
        wanted: &mut ExpectedContent,
        destination: &Destination,
    ) -> Result<bool, ExitError> {
        if !self
            .unless_stopped(wanted.is_at(destination, false))
            .await?
        {
            return Ok(false);
        }
        self.leave(destination).await;
        Ok(true)
    }

    /// Leaves a right file as it is, and removes what a killed writer has left beside it.
    pub(in crate::get) async fn leave(&mut self, destination: &Destination) {
        let path = &destination.path;
        if self.lock.is_none()
            && Waiter::new(path).sees_a_writer()
            && let Ok(held) = hold(destination)
        {
            let mut waiter = Waiter::new(held.as_ref().map_or(path, |it| it.path()));
            let end = Clock::now() + Waiter::PATIENCE;
            let ask = || match waiter.ask() {
                LockOutcome::Theirs if Clock::now() < end => LockOutcome::Theirs,
                LockOutcome::Ours(_) | LockOutcome::Theirs => LockOutcome::<()>::Ours(None),
            };
            // The output is right, even if the user does not wait for this.
            let _ = Box::pin(self.wait_for(ask)).await;
        }
        let length = fs::metadata(path).ok().map(|it| it.len());
        self.found_up_to_date(path, length).await;
        if let Some(checksum) = &self.checksum {
            self.report.verified(checksum.to_string());
        }
    }

    /// Every output that is left as it is passes here.
    pub(super) async fn found_up_to_date(&mut self, path: &Path, length: Option<u64>) {
        self.report.set_unchanged(length);
        if self.report.unconfirmed {
            return;
        }
        let listed = self.listed_digest.as_ref().map(|it| format!("sha256:{it}"));
        let digest = listed.or_else(|| self.request.digest.as_ref().map(ToString::to_string));
        let offering = output_offer::output(self.shared, &self.request, path, digest);
        let Ok(left) = self.remaining_request().map(|it| it.timeout) else {
            return;
        };
        let offering = timeout(left.unwrap_or(Duration::MAX), offering);
        // The output is right, even if the user does not wait for this.
        let _ = self.unless_stopped(Box::pin(offering)).await;
    }

    /// Downloads as the only writer of `output`, unless an earlier one has made it right. `length` is the listed one.
    pub(in crate::get) async fn run_in_turn(
        &mut self,
        output: Output,
        wanted: &mut ExpectedContent,
        destination: &Destination,
        length: Option<u64>,
    ) -> Result<Exit, ExitError> {
        let mut handed = None;
        if output.needs_lock(length) {
            let mut waiter = Waiter::new(output.path());
            self.lock = self.wait_for(|| waiter.ask()).await?;
            handed = waiter.mark;
        }
        let mut outcome = Ok(Exit::Ok);
        if !self.finds(wanted, destination).await? {
            if let Some(keep) = &mut self.keep {
                keep.begin(handed);
            }
            outcome = Box::pin(self.run_with_room(output)).await;
        }
        if let Err(failure) = &outcome {
            self.keep_draft(failure.exit);
        }
        // An unfinished draft goes before the lock.
        self.output = None;
        if let Some(lock) = self.lock.take().filter(|_| outcome.is_ok())
            && let Some(mark) = self.keep.as_ref().and_then(UpToDateCheck::mark)
        {
            lock.leave(&mark);
        }
        outcome
    }

    /// A disk that holds the result may be full for a while: with drafts beside old files, or with a killed writer's draft
    /// that the node still reads. A file of a folder is then tried again alone. Only in the last try may its old version
    /// give way before the new one is complete.
    async fn run_with_room(&mut self, output: Output) -> Result<Exit, ExitError> {
        let shared = self.shared;
        let together = self.unless_stopped(shared.disk.read()).await?;
        let mut outcome = Box::pin(self.run_into(output)).await;
        drop(together);
        let is_listed = self.keep.as_ref().is_some_and(|it| it.is_stamped);
        if !(is_listed && outcome.as_ref().is_err_and(lacks_space)) {
            return outcome;
        }
        self.output.iter_mut().for_each(Output::restart);
        let _alone = self.unless_stopped(shared.disk.write()).await?;
        let end = Clock::now() + ROOM_TIMEOUT;
        while let Some(mut output) = self.output.take_if(|it| it.is_file()) {
            let is_last = Clock::now() >= end;
            output.may_truncate = is_last;
            outcome = Box::pin(self.run_into(output)).await;
            if is_last || !outcome.as_ref().is_err_and(lacks_space) {
                break;
            }
            self.output.iter_mut().for_each(Output::restart);
            self.unless_stopped(sleep(ROOM_PERIOD)).await?;
        }
        outcome
    }

    /// Asks for a lock until no other command has it.
    pub(in crate::get) async fn wait_for<T>(
        &self,
        mut ask: impl FnMut() -> LockOutcome<T>,
    ) -> Result<Option<T>, ExitError> {
        let ([mut period, longest], began) = (LOCK_PERIODS, Clock::now());
        let output = || self.report.output.replace(char::is_control, "?");
        let mut has_waited = false;
        loop {
            if let LockOutcome::Ours(lock) = ask() {
                if has_waited {
                    self.progress.waits_for_node();
                }
                return Ok(lock);
            }
            self.remaining_request()?;
            if !std::mem::replace(&mut has_waited, true) {
                self.progress.waits_for_writer(output());
            }
            if Clock::now().saturating_since(began) >= LONG_WAIT
                && !self.shared.has_told_of_writer.swap(true, Ordering::Relaxed)
            {
                let note = format!("waiting for another program that writes {}", output());
                self.progress.note(&note);
            }
            self.unless_stopped(sleep(period)).await?;
            period = longest.min(period * 2);
        }
    }

    pub(in crate::get) async fn unless_stopped<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, ExitError> {
        let done = self.stop.run_until_cancelled(work).await;
        done.ok_or_else(interrupted)
    }
}
