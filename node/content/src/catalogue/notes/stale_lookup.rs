//! Asks the rule what a name means to a caller that says which files it wants.

use std::sync::Arc;

use dfnode_api::stale_if_error::StaleResolution;
use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{Hub, HubPath};
use dfnode_source::{Entry, Page};

use super::folder;
use super::folder_listing::Tree;
use super::repository::{Repository, WantedFiles};
use super::state::Notes;
use crate::registry::tag_history;
use crate::{Selection, Target};

/// The `tree` of a hub's folder as one page.
pub(super) fn page_of(folder: &HubPath, commit: String, tree: Tree) -> Option<Page> {
    let mut page = tree.into_page(|it| {
        folder
            .at(&commit, &format!("{}{}", folder.path, it.path))
            .url()
            .ok()
    })?;
    page.commit = (folder.hub == Hub::HuggingFace).then_some(commit);
    Some(page)
}

impl Notes {
    pub(super) fn repository(
        self: &Arc<Self>,
        request: &Fetch,
        place: &HubPath,
    ) -> Option<Repository> {
        let repository = Repository::of(self, place, request.cacert.as_deref())?;
        Some(repository.within(request.allowlist().cloned()))
    }

    /// What `target` would mean to a download without filters, if its source were down.
    #[dfnode_base::compiled_once]
    pub async fn would_mean(self: &Arc<Self>, target: &Target) -> Option<StaleResolution> {
        if let Target::Image(name) = target {
            return Box::pin(tag_history::would_mean(&self.node, name)).await;
        }
        let url = self.node.hooks().normalized(target.url()?).await;
        let all = Selection::default();
        if let Some(place) = Target::of_url(&url, false).place() {
            let wanted = if target.is_folder() {
                WantedFiles::Selected(&all)
            } else {
                WantedFiles::Unstated
            };
            let repository = Repository::of(self, &place, None)?;
            return Box::pin(repository.would_mean(wanted)).await;
        }
        Box::pin(folder::would_mean(self, &Fetch::new(url))).await
    }

    /// Whether this host has all of what a model or a store's folder would mean, if that can be told.
    #[dfnode_base::compiled_once]
    pub async fn has_folder(self: &Arc<Self>, target: &Target) -> Option<bool> {
        let url = self.node.hooks().normalized(target.url()?).await;
        if let Some(place) = Target::of_url(&url, false).place() {
            if !target.is_folder() {
                return None;
            }
            let repository = Repository::of(self, &place, None)?;
            return Box::pin(repository.is_here()).await;
        }
        Box::pin(folder::is_here(self, &Fetch::new(url))).await
    }

    /// What a folder or a hub's file means, with its listing.
    pub(super) async fn recall_selected(
        self: &Arc<Self>,
        request: &Fetch,
        selection: &Selection,
    ) -> Option<(Page, StaleResolution)> {
        let target = Target::of_url(&request.url, false);
        let Some(place) = target.place() else {
            return Box::pin(folder::recall(self, request, selection, Reach::Wide)).await;
        };
        let repository = self.repository(request, &place)?;
        let repository = repository.for_caller(request, None).await;
        if target.is_folder() {
            let (commit, tree, meaning) = repository
                .recall_tree(WantedFiles::Selected(selection))
                .await?;
            let mut meaning = meaning?;
            meaning.may_be_outdated |= repository.has_moved_past(&commit).await;
            return Some((page_of(&place, commit, tree)?, meaning));
        }
        let recalled = repository
            .recall_file(WantedFiles::Unstated, Reach::Wide)
            .await?;
        let file = recalled.file?;
        let mut meaning = recalled.meaning?;
        meaning.may_be_outdated |= repository.has_moved_past(&recalled.commit).await;
        let url = place.at(&recalled.commit, &place.path).url().ok()?;
        let entry = Entry {
            length: file.length,
            tag: file.digest,
            ..Entry::new(&place.path, url)
        };
        Some((Page::new(vec![entry], None), meaning))
    }
}
