//! Lists a store's folder a few pages at a time, so that its files need not all be in memory.

use std::sync::Arc;

use dfnode_api::policy::plain;
use dfnode_node::get::{Fetch, GetError};
use dfnode_source::pack::is_in_store;

use crate::resolve::FetchMethod;
use crate::walk::Walk;
use crate::{File, ResolvedFiles, Selection, SourceAccessor, moved};

/// The limit on the files of a round, apart from those of its last page. The first round is the first page.
const MAX_ROUND_FILES: usize = 8192;

/// A listing under way.
#[derive(Debug)]
pub struct PagedListing<'a> {
    base: Arc<Fetch>,
    /// `None` after the last round.
    walk: Option<Walk<'a>>,
    /// How many files the rounds so far have had.
    files: usize,
}

impl<'a> PagedListing<'a> {
    /// Returns `None` unless `base` names a folder of a store, whose listing has no loops and is in order.
    pub fn of(base: &Fetch, selection: &'a Selection) -> Option<Self> {
        (is_in_store(&base.url) && base.url.path().ends_with('/')).then(|| Self {
            base: Arc::new(base.clone()),
            walk: Some(Walk::new(base.url.clone(), selection).of_store()),
            files: 0,
        })
    }

    /// Whether the last round has been returned.
    pub const fn has_ended(&self) -> bool {
        self.walk.is_none()
    }

    /// Lists the next round. Only the last one may have no file.
    ///
    /// # Errors
    /// If the source fails or refuses, or `access` does. The listing has then ended.
    pub async fn next<A: SourceAccessor>(
        &mut self,
        access: &mut A,
    ) -> Result<ResolvedFiles, A::Error> {
        let Some(mut walk) = self.walk.take() else {
            return Ok(ResolvedFiles::default());
        };
        let listed = loop {
            let Some((path, url, cursor)) = walk.next_page() else {
                break walk.finish();
            };
            match access.page(&path, moved(&self.base, url), cursor).await? {
                Some(page) => walk.add(page).map_err(|what| {
                    access.failed(plain(&self.base.url), GetError::SourceFailed { what })
                })?,
                None => walk.skip(),
            }
            if walk.count() > self.files.min(MAX_ROUND_FILES)
                && let Some(settled) = walk.take_settled()
            {
                self.walk = Some(walk);
                break settled;
            }
        };
        self.files += listed.found.len();
        let source = FetchMethod::Listed(Arc::clone(&self.base), Arc::default());
        let file = |(path, entry)| File::new(path, entry, source.clone());
        Ok(ResolvedFiles {
            files: listed.found.into_iter().map(file).collect(),
            unusable: listed.unusable,
            is_filtered: listed.is_filtered,
            ..ResolvedFiles::default()
        })
    }
}
