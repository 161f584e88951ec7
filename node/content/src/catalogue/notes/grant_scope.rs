//! Chooses how far a hub's earlier grants extend for a caller, from the settings and the noted refusals.

use std::sync::Arc;

use dfnode_node::get::Fetch;
use dfnode_source::hubs::{FileLookupOptions, Grant, GrantScope, HubPath};
use dfnode_tracker::{Extent, SourceFailure};

use super::state::{NOTES_DENIALS, Notes};

impl Notes {
    /// The folder around `place` that `same-readers` names.
    fn same_readers(&self, place: &HubPath) -> Option<String> {
        let declared = self.node.settings().same_readers();
        let mut folders = declared.iter().filter_map(|url| HubPath::of(url)?.ok());
        let around = folders.find(|it| {
            it.at(&place.revision, &place.path) == *place && place.path.starts_with(&it.path)
        });
        around.map(|it| it.path)
    }

    /// Has the hub authorize a caller, unless an earlier grant extends to the file at `place`.
    #[dfnode_base::compiled_once]
    pub(super) async fn authorize(
        self: &Arc<Self>,
        request: &Fetch,
        place: &HubPath,
        question: FileLookupOptions,
    ) -> Result<Grant, SourceFailure> {
        // A job takes no old version, which is no reason to ask for each file of a commit.
        let mut may_extend = question.extension() != GrantScope::Never || request.is_background();
        if may_extend
            && !request.has_credentials()
            && let Some(repository) = self.repository(request, place)
        {
            may_extend = !repository.may_have_been_refused().await;
        }
        let folder = self.same_readers(place);
        let extension = match &folder {
            _ if !may_extend => GrantScope::Never,
            Some(folder) => GrantScope::InFolder(folder),
            None => GrantScope::IfUngated,
        };
        let source = self.node.sources().source();
        let read = request.for_source(Extent::Probe, Vec::new());
        let asking = source.authorize(&read, place, question, extension);
        NOTES_DENIALS.scope((), asking).await
    }
}
