//! Gives each model of a job one hub for all its files, and reads from the pins which hubs they have taken.

use dfnode_api::policy::plain;
use dfnode_api::sources::{HubCandidates, PinnedHubs, RepositoryId, files_of};
use dfnode_content::{ResolvedFiles, Target};
use dfnode_source::hubs::HubPath;

use crate::entries::job::AllJobs;
use crate::error::Error;

/// Whether a name must be resolved again at the vendor, after the upstream has given this `outcome`.
///
/// # Errors
/// If the upstream withholds a listed file, and the vendor may not take its place.
pub(in crate::jobs) async fn needs_vendor(
    choice: &HubCandidates<'_>,
    outcome: &Result<ResolvedFiles, Error>,
) -> Result<bool, Error> {
    let withheld = match outcome {
        Ok(contents) => {
            let files = files_of(contents.files.iter().map(|it| &it.entry));
            choice.find_withheld(files).await
        }
        Err(Error::Source(_, error)) => choice.withheld_by(error),
        Err(_) => None,
    };
    let Some(withheld) = withheld else {
        return Ok(false);
    };
    let needs_vendor = choice.leads_to_vendor(Some(&withheld)).await;
    if needs_vendor || outcome.is_err() {
        return Ok(needs_vendor);
    }
    let url = withheld.place.url().map_err(Error::Invalid)?;
    Err(Error::Source(plain(&url), withheld.failure.into()))
}

/// The upstream's repository that a job has left for the vendor's, by its typed name and by its full `key`.
pub(in crate::jobs) fn bypassed(choice: &HubCandidates<'_>, key: &str) -> Vec<RepositoryId> {
    let typed = choice.upstream();
    let full = place_at(key, &typed.endpoint);
    full.iter().chain([typed]).map(RepositoryId::of).collect()
}

/// The hubs of the current pins.
pub(in crate::jobs) fn of_pins(all: &AllJobs) -> PinnedHubs {
    let mut pins: Vec<_> = all.values().collect();
    pins.retain(|it| it.spec.is_pin && it.spec.share.is_none() && it.is_active());
    pins.sort_by_key(|it| it.spec.created);
    let mut hubs = PinnedHubs::default();
    for pin in pins {
        for resolved in &pin.feed.resolved {
            let Some(place) = place_at(&resolved.name, &resolved.source) else {
                continue;
            };
            let id = RepositoryId::of(&place);
            // A later pin of the upstream's whole model gives the name back to the upstream.
            if place.path.is_empty() && !resolved.is_filtered {
                hubs.bypassed.remove(&id);
            }
            if !resolved.is_public {
                hubs.commits
                    .entry(id)
                    .or_default()
                    .extend(resolved.version.clone());
            }
        }
        hubs.bypassed.extend(pin.spec.bypassed.iter().cloned());
    }
    hubs
}

fn place_at(name: &str, endpoint: &str) -> Option<HubPath> {
    let place = name.parse::<Target>().ok()?.place()?;
    let endpoint = endpoint.to_owned();
    Some(HubPath { endpoint, ..place })
}
