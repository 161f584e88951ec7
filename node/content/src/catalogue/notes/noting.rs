//! Notes what a hub has told a caller, as far as it tells that to anybody.
//!
//! The answer for one file counts for its commit's files of at most its [`Class`], unless the repository may be gated.
//! After a refusal, the whole repository counts as private.
//! Requests with a caller's own `--cacert` have separate notes, and a `get` with further headers is not noted. A noted
//! listing cannot name a URL outside its folder.

use dfnode_node::get::Fetch;
use dfnode_source::Page;
use dfnode_source::hubs::{Class, File, Place, may_be_on_display};
use dfnode_tracker::SourceFailure;

use super::repository::{Record, Repository};
use super::tree::Tree;

pub(super) async fn note_file(
    repository: Repository,
    request: Fetch,
    answer: Result<File, SourceFailure>,
) {
    if let Ok(file) = &answer {
        repository
            .saw_acceptance(&request, &file.revision, file.class())
            .await;
        repository.check_reopening(&request).await;
    }
    match answer {
        Ok(file) if repository.takes_notes() => {
            let place = repository.place.at(&file.revision, &repository.place.path);
            if !request.has_credentials()
                || repository.is_public(&request, &place, file.class()).await
            {
                repository
                    .write_file(&place.revision, &Record::File(file))
                    .await;
            }
        }
        Err(SourceFailure::Refused { .. }) => repository.check_refusal(&request).await,
        Ok(_) | Err(_) => {}
    }
}

/// Of the paths, digests and lengths below `folder`, the file that a gated model is least likely to show to anybody.
fn most_guarded<'a>(
    folder: &Place,
    files: impl Iterator<Item = (&'a str, Option<&'a str>, Option<u64>)>,
) -> Option<(Place, Class)> {
    let ranked = files.map(|(path, digest, length)| {
        (
            Class::listed(digest, length),
            length,
            format!("{}{path}", folder.path),
        )
    });
    let guarded = ranked.filter(|(.., path)| !path.ends_with('/') && !may_be_on_display(path));
    let (class, _, path) = guarded.max()?;
    Some((folder.at(&folder.revision, &path), class))
}

/// The [most guarded](most_guarded) file in the `tree` of `folder`.
pub(super) fn guarded_item(folder: &Place, tree: &Tree) -> Option<(Place, Class)> {
    let files = tree.items.iter();
    most_guarded(
        folder,
        files.map(|it| (it.path.as_str(), it.tag.as_deref(), it.length)),
    )
}

/// The [most guarded](most_guarded) file in a `page` of `folder`.
pub(super) fn guarded_file(folder: &Place, page: &Page) -> Option<(Place, Class)> {
    let revision = page.commit.as_ref().unwrap_or(&folder.revision);
    let files = page.entries.iter();
    most_guarded(
        &folder.at(revision, &folder.path),
        files.map(|it| (it.path.as_str(), it.tag.as_deref(), it.length)),
    )
}

/// Renews the kept access of a caller to whom `file` was listed, if the hub also gives it that file.
pub(super) async fn note_access(
    mut repository: Repository,
    request: Fetch,
    (file, class): (Place, Class),
) {
    repository.place = file;
    let revision = &repository.place.revision;
    repository.saw_acceptance(&request, revision, class).await;
}

pub(super) async fn note_listing(
    repository: Repository,
    request: Fetch,
    commit: String,
    tree: Tree,
) {
    if request.has_credentials() {
        let folder = repository.place.at(&commit, &repository.place.path);
        let Some((sample, class)) = guarded_item(&folder, &tree) else {
            return;
        };
        if !repository.is_public(&request, &sample, class).await {
            return;
        }
    }
    repository.write_tree(&commit, &tree).await;
}
