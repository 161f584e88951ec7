//! The notes of a hub's repository.
//!
//! - `public_answers` notes the files of downloads, if the hub gives them without a login. `anonymous_refusals` ends
//!   those notes.
//! - `job_listing` has the files of a job. `public_files` asks which of them are public, and `public_checks` keeps the
//!   answer current.
//! - `kept_access` has the notes of the pins that keep access to the other files, and `token_refusals` ends that access.
//! - `branch`, `availability` and `reconstructed_listing` find the commit that a branch means.

mod anonymous_refusals;
mod availability;
mod branch;
mod file_set;
mod job_listing;
mod kept_access;
mod public_answers;
mod public_checks;
mod public_files;
mod reconstructed_listing;
mod token_refusals;

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::stale_if_error::StaleResolution;
use dfnode_http::Allowlist;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{File, FileLookupOptions, HubPath, is_hash};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::anonymous_refusals::RefusalCutoff;
use self::availability::SearchDepth;
pub use self::branch::WantedFiles;
pub(super) use self::job_listing::JobListing;
pub(super) use self::kept_access::PendingAccessPin;
pub(super) use self::public_files::PublicFiles;
use super::folder_listing::{Tree, folders_of};
use super::note_topic::{RefusalAge, Topic, answer_in, key_of};
use super::state::Notes;

/// The limit on a page of a hub's API that is held in memory. The hub's have 1,000 entries.
pub const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The kind of tree that a job carries. Anybody may read those of its files that have a digest and are [checked](public_checks).
const FILES: &str = "files";
/// The kind of tree that anybody may list. A gated repository allows only that.
const LISTING: &str = "listing";
pub(super) const AFRESH: FileLookupOptions = FileLookupOptions {
    max_age: Duration::ZERO,
    wants_details: false,
};
const FULL_NAME: &str = "full name";

/// What a note says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoteBody {
    /// The commit of a branch or tag.
    Commit(String),
    /// A file of a commit.
    File(File),
    /// A commit lacks the file or folder. Clients look for many optional ones.
    Absent,
    /// A response of the hub's API.
    Page(HubPage),
    /// The repository that a name without an owner means.
    FullName(String),
}

/// A response of a hub's API, without Xet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubPage {
    /// Its body.
    pub json: String,
    /// The `Link` header, which leads to the next page.
    pub link: Option<String>,
}

/// What the notes say of a file.
pub struct NotedFile {
    /// The commit that its revision had.
    pub commit: String,
    /// `None` if that commit lacks it.
    pub file: Option<File>,
    /// Whether a current job has brought it into the cluster.
    pub(super) is_held: bool,
    pub(super) meaning: Option<StaleResolution>,
}

/// A place at a hub, with the notes of its repository.
#[derive(Clone)]
pub struct Repository {
    notes: Arc<Notes>,
    pub(super) topic: Topic,
    /// The caller's own roots.
    roots: Option<Arc<[u8]>>,
    allowlist: Option<Arc<Allowlist>>,
    /// When the caller came.
    asked: Instant,
    /// The versions of the file at the place to which the caller has kept access. Only the notes of pins need them.
    kept_digests: Vec<String>,
    pub(super) place: HubPath,
}

fn text(name: String, record: &impl Serialize) -> (String, String) {
    (name, serde_json::to_string(record).unwrap_or_default())
}

/// How long ago a hub was `asked`, for a note.
fn lag_ms(asked: Instant) -> u64 {
    u64::try_from(asked.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The request of `caller` for `place`, without its login.
pub(super) fn anonymous(caller: &Fetch, place: &HubPath) -> Option<Fetch> {
    let mut fetch = Fetch::new(place.url().ok()?).with_allowlist(caller.allowlist().cloned());
    fetch.cacert.clone_from(&caller.cacert);
    Some(fetch)
}

impl Repository {
    /// A caller's own `roots` may vouch for another server, so they have their own notes. Returns `None` if this host
    /// does not stand in for sources.
    pub fn of(notes: &Arc<Notes>, place: &HubPath, roots: Option<&[u8]>) -> Option<Self> {
        let query = roots.map(|pem| format!("?{}", blake3::hash(pem)));
        let url = format!(
            "{}/{}{}",
            place.endpoint,
            place.name(),
            query.unwrap_or_default()
        );
        Some(Self {
            topic: Topic::of(&notes.node, url.parse().ok()?)?,
            notes: Arc::clone(notes),
            roots: roots.map(Arc::from),
            allowlist: None,
            asked: Instant::now(),
            kept_digests: Vec::new(),
            place: place.clone(),
        })
    }

    /// Confines the requests that the node makes for its notes, as those of the caller are.
    #[must_use]
    pub fn within(self, allowlist: Option<Arc<Allowlist>>) -> Self {
        Self { allowlist, ..self }
    }

    /// Dates its notes from the time when a relayed request was `asked`.
    #[must_use]
    pub fn since(self, asked: Instant) -> Self {
        Self { asked, ..self }
    }

    fn with_path(&self, path: &str) -> Self {
        let mut other = self.clone();
        path.clone_into(&mut other.place.path);
        other
    }

    fn is_folder(&self) -> bool {
        self.place.path.is_empty() || self.place.path.ends_with('/')
    }

    /// Whether callers' requests are noted. The many files of data sets would push out the notes of models and images.
    pub fn takes_notes(&self) -> bool {
        self.place.kind == "models"
    }

    fn file_name(&self, commit: &str) -> String {
        format!("file {commit} {}", self.place.path)
    }

    /// Whether `text` differs from what this host has seen under `name` recently, and since the last refusal. The call
    /// records it as seen.
    pub fn is_news(&self, name: &str, text: &str) -> bool {
        let topic = self.topic.url.as_str();
        let refusal = self.notes.closures.get(&key_of(topic));
        let (key, hash) = (key_of((topic, name)), key_of((text, refusal)));
        let is_news = self.notes.written.get(&key) != Some(hash);
        if is_news {
            self.notes.written.insert(key, hash);
        }
        is_news
    }

    /// Writes those of `texts` that are news, and records the `commit` if the place names a branch.
    async fn write(&self, mut texts: Vec<(String, String)>, commit: Option<&str>) {
        texts.retain(|(name, text)| self.is_news(name, text));
        tokio::join!(
            self.topic.write_answer(texts, self.asked),
            self.write_commit(commit)
        );
    }

    async fn write_commit(&self, commit: Option<&str>) {
        if let Some(commit) = commit
            && self.is_branch()
            && is_hash(commit)
        {
            Box::pin(self.saw(commit)).await;
        }
    }

    /// Notes that `commit` lacks the file at the place.
    #[dfnode_base::compiled_once]
    pub async fn write_absent(&self, commit: &str) {
        let texts = vec![text(self.file_name(commit), &NoteBody::Absent)];
        self.write(texts, Some(commit)).await;
    }

    /// Notes the [`NoteBody::Page`] or [`NoteBody::Absent`] of a path and query, which may name the revision's `commit`.
    #[dfnode_base::compiled_once]
    pub async fn write_page(&self, target: &str, record: &NoteBody, commit: Option<&str>) {
        self.write(vec![text(format!("page {target}"), record)], commit)
            .await;
    }

    /// Records that the branch has a `commit` that is already known for it, which may be a rollback.
    #[dfnode_base::compiled_once]
    pub async fn confirm(&self, commit: &str) {
        let closure = self.closures(Reach::Here).await;
        let claims = self.known(closure, Reach::Here).await.counting(false);
        if claims.iter().any(|it| it.version == commit) {
            self.write_commit(Some(commit)).await;
        }
    }

    /// Notes all that lies in the place's folder.
    #[dfnode_base::compiled_once]
    pub async fn write_tree(&self, commit: &str, tree: &Tree) {
        self.write(self.tree_texts(commit, tree).await, Some(commit))
            .await;
    }

    async fn tree_texts(&self, commit: &str, tree: &Tree) -> Vec<(String, String)> {
        let mut texts = Box::pin(self.unchanged(commit, tree)).await;
        texts.push(text(
            format!("{LISTING} {commit} {}", self.place.path),
            tree,
        ));
        texts
    }

    pub(super) async fn write_full_name(&self, name: String) {
        self.write(
            vec![text(FULL_NAME.to_owned(), &NoteBody::FullName(name))],
            None,
        )
        .await;
    }

    /// The notes of a job for the place: its claim and its `listing`.
    async fn for_job(&self, listing: &JobListing) -> Option<Vec<JobNote>> {
        let mut texts = Box::pin(self.claim_for_job(&listing.place.revision)).await;
        texts.push(listing.text());
        self.topic.for_job(texts).await
    }

    pub(super) async fn full_name_for_job(&self, name: String) -> Option<Vec<JobNote>> {
        self.topic
            .for_job(vec![text(FULL_NAME.to_owned(), &NoteBody::FullName(name))])
            .await
    }

    async fn record(&self, note: Option<Note>, closure: RefusalAge) -> Option<NoteBody> {
        let note = note.filter(|note| closure.spares(note))?;
        serde_json::from_str(&self.topic.whole(&note, 2 * MAX_PAGE_BYTES).await?).ok()
    }

    /// Whether a current job has the branch, or a tree of `commit` around the place.
    pub(super) async fn is_in_job(&self, commit: &str) -> bool {
        let folders: Vec<_> = folders_of(&self.place.path).collect();
        for (folder, _) in folders {
            let name = format!("{FILES} {commit} {folder}");
            if self.topic.find(&name, Reach::Here).await.of_job.is_some() {
                return true;
            }
        }
        self.known(RefusalCutoff::default(), Reach::Here)
            .await
            .has_job()
    }

    /// A tree that covers the place, and the place's path in it. Members are asked only for the top folder's.
    async fn tree(
        &self,
        kind: &str,
        commit: &str,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(Arc<Tree>, &str)> {
        let folders: Vec<_> = folders_of(&self.place.path).collect();
        for (folder, rest) in folders {
            let reach = if folder.is_empty() {
                reach
            } else {
                Reach::Here
            };
            let note = self
                .topic
                .current(&format!("{kind} {commit} {folder}"), reach)
                .await;
            if let Some(note) = note.filter(|note| closure.names.spares(note))
                && let Some(tree) = self.notes.tree(&self.topic, &note).await
                && tree.covers(rest)
            {
                return Some((tree, rest));
            }
        }
        None
    }

    /// The listing of `commit` around the place, and the place's path in it.
    async fn listing(
        &self,
        commit: &str,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(Arc<Tree>, &str)> {
        for (kind, reach) in [
            (FILES, Reach::Here),
            (LISTING, Reach::Here),
            (LISTING, reach),
            (FILES, reach),
        ] {
            // Without commits, a member may have a later listing.
            if (kind, reach) == (LISTING, Reach::Here) && !is_hash(commit) {
                continue;
            }
            if let Some(found) = self.tree(kind, commit, closure, reach).await {
                return Some(found);
            }
        }
        None
    }

    /// The commit that the revision means, with the reason if it is a branch.
    async fn commit(
        &self,
        wanted: WantedFiles<'_>,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(String, Option<StaleResolution>)> {
        if !self.is_branch() {
            return Some((self.place.revision.clone(), None));
        }
        let search = SearchDepth {
            closure,
            reach,
            asks_members: reach != Reach::Here,
        };
        let meaning = Box::pin(self.meaning(wanted, search)).await?;
        Some((meaning.version.clone(), Some(meaning)))
    }

    /// What the branch would mean during an outage. This serves nothing, so only the keepers are asked for notes.
    pub(super) async fn would_mean(&self, wanted: WantedFiles<'_>) -> Option<StaleResolution> {
        let closure = self.closures(Reach::Here).await;
        self.commit(wanted, closure, Reach::Keepers).await?.1
    }

    /// What the notes say of the file at the place.
    #[dfnode_base::compiled_once]
    pub async fn recall_file(&self, wanted: WantedFiles<'_>, reach: Reach) -> Option<NotedFile> {
        let closure = self.closures(reach).await;
        let (commit, meaning) = self.commit(wanted, closure, reach).await?;
        let (file, mut is_held) = match self.file_at(&commit, closure, Reach::Here).await {
            // A commit never changes, so members can add nothing.
            Some(found) if found.1 || is_hash(&commit) => found,
            Some(_) | None => self.file_at(&commit, closure, reach).await?,
        };
        if self.topic.is_of_pins() && file.is_some() {
            // The listing also has the files that the pin's filters have left out.
            is_held = Box::pin(self.is_pinned(&commit)).await;
            if !(is_held && self.kept_digests.contains(file.as_ref()?.digest.as_ref()?)) {
                return None;
            }
        }
        // A member wrote this.
        let is_sound =
            |file: &File| file.revision == commit && file.digest.as_deref().is_some_and(is_hash);
        file.iter().all(is_sound).then_some(NotedFile {
            commit,
            file,
            is_held,
            meaning,
        })
    }

    /// The file at the place if it may be served, or `None` inside if `commit` lacks it. Also whether a job holds it.
    #[dfnode_base::compiled_once]
    async fn file_at(
        &self,
        commit: &str,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(Option<File>, bool)> {
        let of_file = self.for_file(closure).await;
        let found = self.topic.find(&self.file_name(commit), reach).await;
        let note = answer_in(&found);
        let is_later = note.as_ref().is_some_and(|it| of_file.files.spares(it));
        let noted = match self.record(note, closure.names).await {
            Some(NoteBody::File(file)) if is_later => Some(Some(file)),
            Some(NoteBody::Absent) => Some(None),
            Some(_) | None => None,
        };
        let reach = if noted.is_some() { Reach::Here } else { reach };
        let (mut listed, mut is_held) = (None, false);
        for of_job in self.job_listings(commit, reach).await {
            if let Some(at) = of_job.listing.position(&self.place.path)
                && let Some(file) = of_job.listing.file_at(at)
                && self
                    .is_public_at(&of_job, at, self.for_file(closure).await, reach)
                    .await
            {
                listed.get_or_insert(file);
                is_held |= of_job.listing.tree.items[at].held;
            }
        }
        let file = match (noted, listed) {
            (Some(Some(file)), Some(_)) if is_hash(commit) => Some(file),
            // Without commits, a later download may have noted a version that no job holds.
            (_, Some(file)) => Some(file),
            (Some(file), None) => file,
            (None, None) => {
                let (tree, path) = self.listing(commit, closure, reach).await?;
                return tree.get(path).is_none().then_some((None, false));
            }
        };
        let is_held = is_held && self.is_in_job(commit).await;
        Some((file, is_held || found.of_job.is_some()))
    }

    /// The commit that the place means, all that lies in its folder, and the reason if the place names a branch.
    #[dfnode_base::compiled_once]
    pub async fn recall_tree(
        &self,
        wanted: WantedFiles<'_>,
    ) -> Option<(String, Tree, Option<StaleResolution>)> {
        let closure = self.closures(Reach::Wide).await;
        let (commit, meaning) = self.commit(wanted, closure, Reach::Wide).await?;
        let (tree, folder) = self.any_listing(&commit, closure, Reach::Wide).await?;
        Some((commit, tree.at(folder), meaning))
    }

    /// What was noted for a path and query.
    #[dfnode_base::compiled_once]
    pub async fn recall_page(&self, target: &str) -> Option<NoteBody> {
        let name = format!("page {target}");
        let (note, closure) = tokio::join!(
            self.topic.current(&name, Reach::Wide),
            self.closures(Reach::Wide)
        );
        self.record(note, closure.names).await
    }

    /// The place with the owner that it lacks.
    #[dfnode_base::compiled_once]
    pub async fn recall_owner(&self, reach: Reach) -> Option<HubPath> {
        let note = self.topic.current(FULL_NAME, reach).await?;
        let Ok(NoteBody::FullName(name)) = serde_json::from_str(&note.text) else {
            return None;
        };
        self.place.in_repository(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_bytes() {
        for stored in [
            r#"{"commit":"c"}"#,
            r#"{"file":{"revision":"c","digest":"d","length":1}}"#,
            r#""absent""#,
            r#"{"page":{"json":"[]","link":null}}"#,
            r#"{"full-name":"o/r"}"#,
        ] {
            let record: NoteBody = serde_json::from_str(stored).unwrap();
            assert_eq!(text(String::new(), &record).1, stored);
        }
    }
}
