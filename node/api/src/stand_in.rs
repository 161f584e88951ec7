//! The seam at which a daemon's catalogue hears what hubs and folders say, and answers for them during an outage.

use std::pin::Pin;
use std::sync::Arc;

use dfnode_source::Page;
use dfnode_source::hubs::{File, Place, Question};
use dfnode_tracker::SourceFailure;

use crate::get::Fetch;

/// The outcome of one attempt.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, SourceFailure>> + Send + 'a>>;

/// One attempt of a caller at its source.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The request, with its final URL and credential.
    pub request: &'a Fetch,
    /// How many attempts have failed before.
    pub failures: usize,
    /// Whether the hub has just asked for a long pause, so that the notes are worth a try.
    pub is_paused: bool,
}

/// Who has described a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Witness {
    /// Its hub, just now.
    Hub,
    /// The notes, because the hub is down.
    Notes,
}

/// Asks a source once. If that is down, it answers with what the source gave to anybody before.
pub trait StandIn: Send + Sync {
    /// Describes a hub's file.
    fn file<'a>(
        self: Arc<Self>,
        attempt: Attempt<'a>,
        place: &'a Place,
        question: Question,
    ) -> Answer<'a, (File, Witness)>;

    /// Lists the first page of a folder.
    fn first_page(self: Arc<Self>, attempt: Attempt<'_>) -> Answer<'_, Page>;

    /// Finds the owner that `place` lacks. If the request forbids the source, only the notes are asked.
    fn with_owner<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        place: &'a Place,
    ) -> Answer<'a, Option<Place>>;
}
