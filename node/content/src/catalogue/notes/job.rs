//! Collects the notes that a job carries, on the host that reads its sources.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::sources::with_retries;
use dfnode_node::OutagePulls;
use dfnode_node::get::{Fetch, GetError};
use dfnode_node::hooks::JobNote;
use dfnode_source::Redacted;
use dfnode_source::hubs::{Place, Question, may_be_on_display};
use dfnode_tracker::SourceFailure;
use tracing::warn;

use super::folder;
use super::repository::{AFRESH, Repository, anonymous};
use super::state::Notes;
use super::tree::{Item, Tree};
use crate::resolve::{File, Source};

const UNFIT: &str = "its listing is too long, or leads out of the folder";

/// Returns a subset of `files` that yields the same notes: the first file of each listed folder, and all other files.
pub fn representatives(files: &[File]) -> Vec<File> {
    let targets = by_target(files).into_iter();
    let needed = targets.flat_map(|files| match files[0].source {
        Source::Listed(_) => &files[..1],
        Source::Url(_) | Source::Image(..) => files,
    });
    needed.cloned().collect()
}

/// The notes of the public folders, models and hubs' files among `files`, which the user `uid` has just resolved.
/// They include the claims of its tags. This uses up the listings.
pub async fn of_listings(notes: &Arc<Notes>, uid: u32, files: &[File]) -> Vec<JobNote> {
    let mut all = Vec::new();
    if notes.node.settings().outage_pulls() == OutagePulls::Off {
        return all;
    }
    for files in by_target(files) {
        let (request, tree) = match &files[0].source {
            Source::Url(request) if Place::of(&request.url).is_some() => (&**request, Ok(None)),
            Source::Listed(folder) => (
                &folder.request,
                folder.tree.lock().take().map(Some).ok_or(UNFIT),
            ),
            Source::Image(_, reader, _) => {
                let parts: Vec<_> = files.iter().filter_map(File::part).collect();
                all.extend(Box::pin(reader.claims(&parts)).await);
                continue;
            }
            Source::Url(_) => continue,
        };
        let noting = async { of_target(notes, uid, request, tree?, &files[0]).await };
        match Box::pin(noting).await {
            Ok(found) => all.extend(found),
            Err(why) => {
                warn!(url = %Redacted(&request.url), "a job's name will not work during an outage: {why}");
            }
        }
    }
    all
}

/// The notes of the images among `files`, all of which have been read.
pub async fn of_images(files: &[File]) -> Vec<JobNote> {
    let mut all = Vec::new();
    for files in by_target(files) {
        if let Source::Image(_, reader, _) = &files[0].source {
            let parts: Vec<_> = files.iter().filter_map(File::part).collect();
            all.extend(Box::pin(reader.notes(&parts)).await);
        }
    }
    all
}

/// Whether the `files` of one target need a login, so that they will not be served during an outage. `sent` is the
/// request for its URL. Returns `None` if that cannot be told.
pub async fn is_private(notes: &Notes, sent: Option<&Fetch>, files: &[File]) -> Option<bool> {
    let first = files.first()?;
    if let Source::Image(_, reader, _) = &first.source {
        return reader.is_private().await;
    }
    let sent = sent?;
    if !sent.has_credentials() {
        return Some(false);
    }
    let Some(place) = Place::of(&sent.url) else {
        // The node finds out only during the download whether a single file is public.
        return matches!(first.source, Source::Listed(_)).then_some(true);
    };
    let guarded = files
        .iter()
        .find(|it| !may_be_on_display(&it.path))
        .unwrap_or(first);
    let listed = Place::of(&guarded.entry.url)?.ok()?;
    let sample = place.ok()?.at(&listed.revision, &listed.path);
    let answer = notes
        .node
        .describe(&anonymous(sent, &sample)?, &sample, AFRESH)
        .await;
    Some(matches!(
        answer,
        Err(SourceFailure::Refused { .. } | SourceFailure::NotFound)
    ))
}

fn by_target(files: &[File]) -> Vec<&[File]> {
    let targets = files.chunk_by(|one, next| match (&one.source, &next.source) {
        (Source::Listed(one), Source::Listed(next)) => Arc::ptr_eq(one, next),
        (Source::Image(_, one, _), Source::Image(_, next, _)) => Arc::ptr_eq(one, next),
        _ => false,
    });
    targets.collect()
}

/// A private target has no notes. `first` is one of its files.
async fn of_target(
    notes: &Arc<Notes>,
    uid: u32,
    named: &Fetch,
    tree: Option<Tree>,
    first: &File,
) -> Result<Vec<JobNote>, String> {
    let request = notes.node.hooks().as_sent(uid, named.clone()).await;
    let request = request.ok_or("its source has failed")?;
    let Some(place) = Place::of(&request.url).transpose()? else {
        return Ok(match tree.filter(|_| !request.has_credentials()) {
            Some(tree) => folder::for_job(notes, &request, &tree).await.ok_or(UNFIT)?,
            None => Vec::new(),
        });
    };
    let sample = match (&tree, Place::of(&first.entry.url).transpose()?) {
        (Some(tree), Some(listed)) => sample_of(
            &place.at(&listed.revision, &place.path),
            tree,
            request.has_credentials(),
        ),
        (None, Some(listed)) => Some(place.at(&listed.revision, &place.path)),
        (_, None) => Some(place.clone()),
    };
    let sample = sample.ok_or("none of its files shows whether the hub wants a login")?;
    let repository = |place: &Place| Repository::of(notes, place, request.cacert.as_deref());
    let Some((own, fetch)) = repository(&place).zip(anonymous(&request, &sample)) else {
        return Ok(Vec::new());
    };
    let mut all = Vec::new();
    if let Some(Ok(mut short)) = Place::of(&named.url)
        && short.repository != place.repository
    {
        short.endpoint.clone_from(&place.endpoint);
        if let Some(short) = repository(&short) {
            all = short
                .full_name_for_job(place.repository.clone())
                .await
                .ok_or(UNFIT)?;
        }
    }
    let question = Question {
        max_age: Duration::ZERO,
        wants_details: true,
    };
    match with_retries(|_| notes.node.describe(&fetch, &sample, question)).await {
        Ok(file) => all.extend(own.for_job(file, tree).await.ok_or(UNFIT)?),
        Err(GetError::SourceRefused { .. } | GetError::NotFound) => all.clear(),
        Err(error) => return Err(error.to_string()),
    }
    Ok(all)
}

/// Picks a file to test the hub with: if anybody may read this file, then anybody may read all of `tree`.
fn sample_of(folder: &Place, tree: &Tree, has_login: bool) -> Option<Place> {
    let reads_all = !has_login && tree.items.iter().all(|it| it.held);
    let path = |item: &Item| format!("{}{}", folder.path, item.path);
    let mut paths = tree.items.iter().map(path);
    let guarded = paths.find(|path| !path.ends_with('/') && !may_be_on_display(path));
    let sample = guarded.or_else(|| tree.items.first().filter(|_| reads_all).map(path))?;
    Some(folder.at(&folder.revision, &sample))
}
