//! Makes one file of a folder or list right.

mod snapshot;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dfnode_content::download_stamp::Stamp;
use dfnode_content::moved;
use dfnode_content::safe_output_path::Destination;
use dfnode_node::get::{Fetch, SourcePolicy};
use dfnode_node::ops::RenewHubAccess;
use dfnode_tracker::TaskId;

use super::listing_comparison;
use super::plan::{Item, Plan, lasting_name};
use crate::exit::{Exit, ExitError};
use crate::get::context::CommandContext;
use crate::get::output::hold;
use crate::get::output::up_to_date::{ExpectedContent, PlannedOutputs, has_links};
use crate::get::output::up_to_date_check::UpToDateCheck;
use crate::get::packs::ReadyFile;
use crate::get::progress::ProgressDisplay;
use crate::get::report::Report;
use crate::get::request::preparer::is_hub_branch;
use crate::get::session::{Session, unwritable};

/// Lets a listing confirm the version, unless the user wants the source to be asked about each file.
pub(in crate::get) fn trust_listing(request: &mut Fetch) {
    if request.max_age != Some(Duration::ZERO) {
        request.max_age = Some(Fetch::ANY_AGE);
    }
}

/// An item, with what follows from its listing.
struct ListedItem<'a> {
    plan: &'a Plan,
    item: &'a Item,
    /// Tells its URL from others.
    name: TaskId,
    /// Whether the listing has named the version, so that the source need not be asked again.
    is_validated: bool,
    /// Whether the user distrusts the source's validators.
    is_always_written: bool,
}

/// Downloads one file, unless it is there already. If the user `keeps_files`, an existing one is a failure.
pub(in crate::get) async fn fetch<'a>(
    shared: &CommandContext,
    plan: &Plan,
    file: ReadyFile<'a>,
    keeps_files: bool,
    progress: ProgressDisplay,
) -> (&'a Path, Report, Result<Exit, ExitError>) {
    let (path, item, slice) = file;
    let path = path.as_path();
    let (listed, request) = ListedItem::new(plan, item);
    let mut session = Session::new(shared, plan.bound(item, request), path, progress);
    session.listed_digest = item.entry.tag.clone().filter(|_| item.is_pinned);
    session.report.unconfirmed = plan.unconfirmed.contains(&item.base);
    session.slice = slice;
    let destination = destination_of(path, item);
    let outcome = if keeps_files && path.is_file() {
        Err(anyhow!("it exists; use --overwrite to replace it").into())
    } else if let Some(snapshot) = &plan.bases[item.base].1 {
        let making = snapshot::update(&listed, &mut session, snapshot, &destination);
        Box::pin(making).await
    } else {
        listed.update(&mut session, &destination).await
    };
    if listed.is_validated {
        // The listing has just named this version.
        session.report.confirmed_seconds_ago = None;
    }
    session.report.unconfirmed |= plan.unconfirmed.contains(&item.base);
    if outcome.is_err() || session.report.is_unchanged() {
        session.progress.drop_part(item.entry.length);
    }
    if item.is_pinned && session.report.is_unchanged() && !session.report.unconfirmed {
        Box::pin(
            shared
                .stop
                .run_until_cancelled(renew_access(shared, plan, item)),
        )
        .await;
    }
    let outcome = outcome.map(|()| Exit::Ok);
    (path, session.end(&outcome).0, outcome)
}

/// Lets a hub's file that needs no download count for a pin that keeps access.
async fn renew_access(shared: &CommandContext, plan: &Plan, item: &Item) {
    let mut useless = shared.without_kept_access.lock().await;
    if useless.contains(&item.base) {
        return;
    }
    let request = moved(&plan.bases[item.base].0, item.entry.url.clone());
    let Ok(opened) = shared.preparer.open(request).await else {
        return;
    };
    let node_request = RenewHubAccess {
        request: opened.request.clone(),
    };
    if !matches!(
        shared.finder.lock().await.run(&node_request).await,
        Ok(Ok(true))
    ) {
        useless.insert(item.base);
    }
}

fn destination_of(path: &Path, item: &Item) -> Destination {
    Destination {
        path: path.to_owned(),
        chosen: item.chosen,
        listed: item.listed,
    }
}

impl<'a> ListedItem<'a> {
    /// Also returns the request for the file.
    fn new(plan: &'a Plan, item: &'a Item) -> (Self, Fetch) {
        let entry = &item.entry;
        let mut request = moved(&plan.bases[item.base].0, entry.url.clone());
        // A store names no version when it refuses the range of an empty object.
        let is_validated = entry.tag.is_some()
            && !item.is_pinned
            && entry.length != Some(0)
            && request.source == SourcePolicy::Auto;
        if is_validated {
            trust_listing(&mut request);
        }
        // A branch may move after it has been listed.
        let digest = entry
            .tag
            .as_ref()
            .filter(|_| item.is_pinned && is_hub_branch(&entry.url));
        request.digest = digest.and_then(|digest| format!("sha256:{digest}").parse().ok());
        let listed = Self {
            plan,
            item,
            name: lasting_name(&request, item.is_pinned),
            is_validated,
            is_always_written: !item.is_pinned && request.source == SourcePolicy::Only,
        };
        (listed, request)
    }

    /// What `destination` must hold, or `None` if it is written whatever it holds.
    fn wanted(&self, destination: &Destination) -> Option<ExpectedContent> {
        let (entry, url) = (&self.item.entry, self.name);
        // A later round may change the file to which a link leads.
        let stays_inside = || {
            let real = destination.path.canonicalize().ok();
            let both = real.zip(self.plan.folder.canonicalize().ok());
            both.is_some_and(|(real, folder)| real.starts_with(folder))
        };
        let will_change = || {
            self.plan.is_round && stays_inside()
                || self.places().will_change(&destination.path, entry)
        };
        if self.is_always_written || has_links(destination) && will_change() {
            return None;
        }
        let wanted = if self.item.is_pinned {
            ExpectedContent::of_hub(entry)
        } else {
            ExpectedContent::of_object(entry)
        };
        Some(wanted.with_stamp(entry.version().map(|version| Stamp { url, version })))
    }

    fn places(&self) -> &PlannedOutputs {
        let plan = self.plan;
        plan.places
            .get_or_init(|| PlannedOutputs::new(plan.paths()))
    }

    async fn update(
        &self,
        session: &mut Session<'_>,
        destination: &Destination,
    ) -> Result<(), ExitError> {
        let mut wanted = self.wanted(destination);
        if let Some(wanted) = &mut wanted
            && session.finds(wanted, destination).await?
        {
            return Ok(());
        }
        Box::pin(self.write(session, destination, wanted)).await
    }

    /// Downloads a file that was not found as `wanted`.
    async fn write(
        &self,
        session: &mut Session<'_>,
        destination: &Destination,
        wanted: Option<ExpectedContent>,
    ) -> Result<(), ExitError> {
        let (plan, item, path) = (self.plan, self.item, &destination.path);
        let (entry, version) = (&item.entry, item.entry.version());
        let held = hold(destination).map_err(unwritable)?;
        if let Some(folder) = path.parent().filter(|_| held.is_none()) {
            fs::create_dir_all(folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
        }
        // If the source is down and the file is known to be empty, create it without waiting for the source.
        if plan.unconfirmed.contains(&item.base)
            && listing_comparison::make_empty(destination, entry, plan.is_bound(item))
        {
            return Ok(());
        }
        // The digest has had the last word on a hub's file, and on another user's.
        let is_wrong = wanted.as_ref().is_none_or(|it| it.distrusts(path))
            || item.is_pinned && version.is_some();
        session.keep = Some(UpToDateCheck {
            is_stamped: true,
            needs_probe: !self.is_validated && !item.is_pinned,
            entry: (!item.is_pinned && listing_comparison::binds_length(entry))
                .then(|| entry.clone()),
            expected: version.filter(|_| self.is_validated),
            pinned: version.filter(|_| item.is_pinned),
            ..UpToDateCheck::new(destination.clone(), self.name, is_wrong)
        });
        let (output, mut wanted) = (session.open_output(path, held)?, wanted.unwrap_or_default());
        let running = session.run_in_turn(output, &mut wanted, destination, entry.length);
        match running.await {
            Ok(_) => Ok(()),
            Err(failure) => listing_comparison::make_if_empty(destination, entry, failure),
        }
    }
}
