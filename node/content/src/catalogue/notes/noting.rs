//! Notes what a hub has told a caller, as far as it tells that to anybody.
//!
//! The answer for one file counts for its whole commit. After a refusal, the whole repository counts as private.
//! Requests with a caller's own `--cacert` have separate notes, and a `get` with further headers is not noted. A noted
//! listing cannot name a URL outside its folder.

use dfnode_node::get::Fetch;
use dfnode_source::Page;
use dfnode_source::hubs::{File, Place, may_be_on_display};
use dfnode_tracker::SourceFailure;

use super::repository::{Record, Repository};
use super::tree::Tree;

pub(super) async fn note_file(
    repository: Repository,
    request: Fetch,
    answer: Result<File, SourceFailure>,
) {
    if let Ok(file) = &answer {
        repository.saw_acceptance(&request, &file.revision).await;
        repository.check_reopening(&request).await;
    }
    match answer {
        Ok(file) if repository.takes_notes() => {
            let place = repository.place.at(&file.revision, &repository.place.path);
            if !request.has_credentials() || repository.is_public(&request, &place).await {
                repository
                    .write_file(&place.revision, &Record::File(file))
                    .await;
            }
        }
        Err(SourceFailure::Refused { .. }) => repository.check_refusal(&request).await,
        Ok(_) | Err(_) => {}
    }
}

/// A file in a `page` of `folder` that a gated model would not show to anybody.
pub(super) fn guarded_file(folder: &Place, page: &Page) -> Option<Place> {
    let revision = page.commit.as_ref().unwrap_or(&folder.revision);
    page.entries
        .iter()
        .map(|it| format!("{}{}", folder.path, it.path))
        .find(|path| !may_be_on_display(path) && !path.ends_with('/'))
        .map(|path| folder.at(revision, &path))
}

/// Renews the kept access of a caller to whom `file` was listed, if the hub also gives it that file.
pub(super) async fn note_access(mut repository: Repository, request: Fetch, file: Place) {
    repository.place = file;
    let revision = &repository.place.revision;
    repository.saw_acceptance(&request, revision).await;
}

pub(super) async fn note_listing(
    repository: Repository,
    request: Fetch,
    commit: String,
    tree: Tree,
) {
    if request.has_credentials() {
        let folder = &repository.place;
        let sample = tree
            .items
            .iter()
            .find(|it| !may_be_on_display(&it.path) && !it.path.ends_with('/'));
        let Some(sample) = sample else { return };
        let sample = folder.at(&commit, &format!("{}{}", folder.path, sample.path));
        if !repository.is_public(&request, &sample).await {
            return;
        }
    }
    repository.write_tree(&commit, &tree).await;
}
