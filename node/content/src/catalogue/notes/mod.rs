//! The part of the catalogue that answers for a source that is down, on every member.
//!
//! A note says what a source gave to anybody, as a node itself has seen it. It counts until a refusal closes its
//! repository or folder. A job carries the notes of its names in the cluster's record, so every host has them as its own.
//! Only `repository/kept_access` notes what needs a token. A caller's own `--cacert` has separate notes.
//!
//! - `note_topic` reads and writes the notes of one registry, repository or folder. `chunked` divides long ones.
//! - `version_claims` stores the numbered versions of tags, branches and folders, for the rule for names.
//! - `repository` has the notes of a hub's repository, and `folder` those of any other folder. Both list files in a
//!   `folder_listing`. [`crate::registry`] words those of images.
//! - `stale_if_error` takes the questions of `get`, jobs and the proxy. `stale_hub` and `stale_folder` ask the source, and
//!   decide when the notes answer instead.
//! - `stale_lookup` asks the rule for `get`, volumes, `has` and `why`.
//! - `job` collects what a job carries.

mod chunked;
mod folder;
pub(crate) mod folder_listing;
mod grant_scope;
pub mod job;
pub(crate) mod note_topic;
mod refusal_id;
mod repository;
mod repository_owner;
mod stale_folder;
mod stale_hub;
mod stale_if_error;
mod stale_lookup;
mod state;
pub(crate) mod version_claims;

pub use self::folder_listing::{Item, Tree, is_of_nothing};
pub use self::repository::{HubPage, MAX_PAGE_BYTES, NoteBody, NotedFile, Repository, WantedFiles};
pub use self::state::Notes;
