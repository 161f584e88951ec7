//! The commits that a branch has had, and which of them it means while the hub is down.
//!
//! It means the newest one that [replaces](super::later) every earlier one, back to that of the oldest pin.

use std::time::Duration;

use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{Hub, is_hash};

use super::{Record, Repository, text};
use crate::catalogue::notes::topic::{CLOSED, Closure};
use crate::catalogue::notes::tree::Tree;

/// How many commits the note of a branch's past has: the one that the branch meant, and the last one.
const MAX_EARLIER: usize = 2;

/// What keeps the files of a commit in the cluster, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Promise {
    None,
    Preheat,
    Pin,
}

/// A commit that the branch has had.
pub(super) struct Commit {
    pub(super) id: String,
    pub(super) promise: Promise,
    /// How long ago the hub last named it.
    age: Duration,
}

/// Each commit once, the newest first, and none from before the oldest pin.
fn in_order(mut all: Vec<Commit>) -> Vec<Commit> {
    all.sort_by_key(|it| it.age);
    let mut commits: Vec<Commit> = Vec::new();
    // A member may have written the id.
    for commit in all.into_iter().filter(|it| is_hash(&it.id)) {
        match commits.iter_mut().find(|it| it.id == commit.id) {
            Some(known) => known.promise = known.promise.max(commit.promise),
            None => commits.push(commit),
        }
    }
    if let Some(oldest) = commits.iter().rposition(|it| it.promise == Promise::Pin) {
        commits.truncate(oldest + 1);
    }
    commits
}

fn commit_of(note: &Note, promise: Promise) -> Option<Commit> {
    let Ok(Record::Commit(id)) = serde_json::from_str(&note.text) else {
        return None;
    };
    let age = note.age;
    Some(Commit { id, promise, age })
}

fn earlier_of(note: &Note) -> Vec<Commit> {
    let earlier: Vec<(String, u64)> = serde_json::from_str(&note.text).unwrap_or_default();
    let commit = |(id, age_ms)| Commit {
        id,
        promise: Promise::None,
        age: note.age.saturating_add(Duration::from_millis(age_ms)),
    };
    earlier.into_iter().take(MAX_EARLIER).map(commit).collect()
}

impl Repository {
    fn earlier_name(&self) -> String {
        format!("earlier {}", self.place.revision)
    }

    /// The commits that are known for the branch, and which members may be asked about them. While there is a job, only
    /// this host's own requests move the branch.
    async fn known(&self, closure: Closure, reach: Reach) -> (Vec<Commit>, Reach) {
        let mut notes = Vec::new();
        for found in self.branches().await {
            for note in found.of_pins {
                notes.push((note, Promise::Pin));
            }
            for note in found.of_preheats {
                notes.push((note, Promise::Preheat));
            }
            notes.extend(found.own.map(|note| (note, Promise::None)));
        }
        let has_job = notes.iter().any(|it| it.1 != Promise::None);
        let near = if has_job || reach == Reach::Here {
            Reach::Here
        } else {
            Reach::Keepers
        };
        let (branch, earlier) = (self.branch_name(), self.earlier_name());
        let far = if has_job { Reach::Here } else { reach };
        let (latest, earlier) = (
            self.topic.find(&branch, far),
            self.topic.find(&earlier, near),
        );
        // A move writes the past first and the branch second, so reading them in the other order misses no commit. A wide
        // search is for a caller that waits in an outage, when the branch does not move.
        let (latest, earlier) = if reach == Reach::Wide {
            tokio::join!(latest, earlier)
        } else {
            (latest.await, earlier.await)
        };
        if !has_job && let Some(note) = latest.youngest {
            notes.push((note, Promise::None));
        }
        let mut all = Vec::new();
        for (note, promise) in &notes {
            all.extend(commit_of(note, *promise).filter(|_| closure.spares(note)));
        }
        for note in [earlier.own, earlier.youngest.filter(|_| !has_job)] {
            if let Some(note) = note.filter(|it| closure.spares(it)) {
                all.extend(earlier_of(&note));
            }
        }
        (in_order(all), near)
    }

    /// The first of the `known` commits that replaces all that follow it.
    async fn choose<'a>(
        &self,
        known: &'a [Commit],
        closure: Closure,
        reach: Reach,
    ) -> Option<&'a Commit> {
        'later: for (at, later) in known.iter().enumerate() {
            for earlier in &known[at + 1..] {
                if !Box::pin(self.replaces(later, earlier, closure, reach)).await {
                    continue 'later;
                }
            }
            return Some(later);
        }
        None
    }

    /// The commit that the revision means. That of the oldest job comes second, because it is sure to have a listing.
    pub(super) async fn commits(&self, closure: Closure, reach: Reach) -> Vec<String> {
        if self.place.hub != Hub::HuggingFace || is_hash(&self.place.revision) {
            return vec![self.place.revision.clone()];
        }
        let (known, reach) = Box::pin(self.known(closure, reach)).await;
        let chosen = self.choose(&known, closure, reach).await;
        let of_job = known.iter().rfind(|it| it.promise != Promise::None);
        let mut commits: Vec<_> = chosen
            .iter()
            .chain(&of_job)
            .map(|it| it.id.clone())
            .collect();
        commits.dedup();
        commits
    }

    /// The note that keeps the branch's past when it gets the text `moved`. Hosts may never load the new commit.
    pub(super) async fn past(&self, moved: &str) -> (String, String) {
        let top = self.with_path("");
        let closure = self.topic.closure(CLOSED, Reach::Here).await;
        let (mut known, reach) = top.known(closure, Reach::Keepers).await;
        if let Ok(Record::Commit(new)) = serde_json::from_str(moved) {
            known.retain(|it| it.id != new);
        }
        let chosen = top.choose(&known, closure, reach).await;
        let mut earlier = Vec::new();
        for commit in known.first().into_iter().chain(chosen) {
            let age_ms = u64::try_from(commit.age.as_millis()).unwrap_or(u64::MAX);
            earlier.push((commit.id.as_str(), age_ms));
        }
        earlier.dedup();
        text(self.earlier_name(), &earlier)
    }

    /// The notes of those files in the `tree` of `commit` that are noted with the same digest at another commit.
    /// Clients do not ask again for a file that they have, and a listing alone does not show that anybody may read it.
    pub(super) async fn unchanged(&self, commit: &str, tree: &Tree) -> Vec<(String, String)> {
        let (mut branch, mut texts) = (self.clone(), Vec::new());
        if is_hash(&self.place.revision) {
            let usual = self.place.hub.default_revision();
            usual.clone_into(&mut branch.place.revision);
        }
        let closure = self.topic.closure(CLOSED, Reach::Here).await;
        let (mut known, _) = branch.known(closure, Reach::Here).await;
        known.retain(|it| it.id != commit);
        let name = format!("unchanged {commit} {}", self.place.path);
        if known.is_empty() || !self.is_news(&name, "") {
            return texts;
        }
        let closure = self.topic.closure(CLOSED, Reach::Keepers).await;
        for item in &tree.items {
            let at = self.with_path(&format!("{}{}", self.place.path, item.path));
            for other in &known {
                let noted = self.topic.find(&at.file_name(&other.id), Reach::Here).await;
                if let Some((Some(mut file), is_held)) =
                    at.file_at(&other.id, closure, Reach::Here).await
                    && (is_held || noted.youngest.is_some())
                    && file.digest.is_some()
                    && file.digest == item.tag
                {
                    commit.clone_into(&mut file.revision);
                    texts.push(text(at.file_name(commit), &Record::File(file)));
                    break;
                }
            }
        }
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_past_keeps_its_bytes() {
        let earlier = earlier_of(&Note::new(r#"[["a",1500],["b",2],["c",3]]"#.to_owned()));
        let found: Vec<_> = earlier
            .iter()
            .map(|it| (it.id.as_str(), it.age.as_millis()))
            .collect();
        assert_eq!(found, [("a", 1500), ("b", 2)]);
    }
}
