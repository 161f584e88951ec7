//! A request for several files of a folder as one pack.

use std::sync::Arc;

use dfnode_source::pack::{Pack, PackedFile};
use serde::{Deserialize, Serialize};

use super::Fetch;
use crate::get::SourcePolicy;

/// The files of a folder that a caller wants as a pack.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RequestedPack {
    files: Vec<PackedFile>,
    /// Takes their place once the node has checked them.
    #[serde(skip)]
    pack: Option<Arc<Pack>>,
}

impl Fetch {
    /// Asks for these `files` of the folder at the URL, as one pack.
    #[doc(hidden)]
    #[must_use]
    pub fn for_files(mut self, files: Vec<PackedFile>) -> Self {
        self.packing = Some(Box::new(RequestedPack { files, pack: None }));
        self
    }

    /// The number of files, if the request is for a pack that the node has yet to check.
    #[doc(hidden)]
    pub fn packed_files(&self) -> Option<usize> {
        self.packing.as_ref().map(|it| it.files.len())
    }

    /// Whether nothing in a folder's request is meant for each file by itself, so that its files can come in packs.
    #[doc(hidden)]
    pub fn may_pack(&self) -> bool {
        self.source == SourcePolicy::Auto
            && self.filter.is_empty()
            && self.local_limit.is_none()
            && self.allowlist.is_none()
            && !self.has_choices()
    }

    /// Takes the files that the caller wants as a pack, if it does.
    #[doc(hidden)]
    pub fn take_files(&mut self) -> Option<Vec<PackedFile>> {
        self.packing.take().map(|it| it.files)
    }

    /// Makes this the request for a `pack` that the node has checked.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pack(mut self, pack: Pack) -> Self {
        self.packing.get_or_insert_default().pack = Some(Arc::new(pack));
        self
    }

    /// The pack, if the request is for one.
    #[doc(hidden)]
    pub fn pack(&self) -> Option<&Arc<Pack>> {
        self.packing.as_ref()?.pack.as_ref()
    }
}
