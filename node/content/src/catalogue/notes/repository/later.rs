//! Decides whether a later commit can take the place of an earlier one, by what the cluster has of each.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_node::get::Fetch;
use dfnode_node::notes::{Found, Reach};
use dfnode_source::hubs::{DigestKind, File, may_be_on_display};

use super::branch::{Commit, Promise};
use super::{FILES, LISTING, Record, Repository};
use crate::catalogue::Catalogue;
use crate::catalogue::notes::topic::Closure;
use crate::catalogue::notes::tree::Tree;

/// More files are not compared, because each request would have to look at them all.
const MAX_COMPARED: usize = 256;
/// Members are asked only about this many of the largest files, which takes one request.
const MAX_ASKED: usize = 24;
/// Another format of the same weights is at most so many times as long as the largest loaded file.
const MAX_FORMAT_RATIO: u64 = 4;
/// A file with the same extension is taken for a shard, unless it is so many times shorter.
const MAX_SHARD_RATIO: u64 = 100;

/// What is known of one path at one commit.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Unknown,
    Absent,
    /// The commit has the file, but no note lets the cluster serve it.
    Listed,
    /// The cluster would serve the file, but nothing shows that it has the bytes.
    Noted(File),
    Available(File),
}

impl State {
    const fn is_available(&self) -> bool {
        matches!(self, Self::Available(_))
    }

    const fn is_lacking(&self) -> bool {
        matches!(self, Self::Listed | Self::Noted(_))
    }

    /// The length of an available file in LFS.
    fn lfs_length(&self) -> Option<u64> {
        match self {
            Self::Available(file) if file.kind() == DigestKind::Sha256 => file.length,
            Self::Unknown | Self::Absent | Self::Listed | Self::Noted(_) | Self::Available(_) => {
                None
            }
        }
    }

    fn digest(&self) -> Option<&str> {
        match self {
            Self::Noted(file) | Self::Available(file) => file.digest.as_deref(),
            Self::Unknown | Self::Absent | Self::Listed => None,
        }
    }
}

/// One path at both commits.
struct Change {
    old: State,
    new: State,
    /// Whether a caller on this host has asked for it at the later commit.
    is_asked: bool,
    extension: String,
}

impl Change {
    fn is_same(&self) -> bool {
        self.old.digest().is_some() && self.old.digest() == self.new.digest()
    }

    /// Whether the later commit may have this file, and the cluster cannot give it.
    fn is_missing(&self) -> bool {
        !(self.new.is_available() || self.new == State::Absent || self.is_same())
    }
}

/// Whether the later commit gives all that the earlier one did.
fn loses_nothing(changes: &[Change]) -> bool {
    let added = || changes.iter().filter(|it| it.old == State::Absent);
    let was_whole = !changes.iter().any(|it| it.old.is_lacking());
    // Weights that are divided anew get other names.
    let is_moved = changes
        .iter()
        .any(|it| it.old.is_available() && it.new == State::Absent)
        && !added().any(|it| it.new.is_available());
    !changes
        .iter()
        .any(|it| it.old.is_available() && it.is_missing())
        && !added().any(|it| it.new.is_lacking() && (it.is_asked || was_whole || is_moved))
}

/// Whether a program has loaded the later commit's weights, and all else that it wanted. Few want every file of a model.
fn is_in_use(changes: &[Change]) -> bool {
    let loaded = changes.iter().filter(|it| it.is_asked || !it.is_same());
    let loaded = loaded.filter_map(|it| Some((it.new.lfs_length()?, &it.extension)));
    let Some((length, extension)) = loaded.max() else {
        return false;
    };
    // Another file is needed too if it looks like a further shard of the same weights, or is so much larger that the
    // loaded file may be only a tokenizer.
    let is_needed = |it: &Change| {
        it.old.lfs_length().is_some_and(|other| {
            other / MAX_FORMAT_RATIO > length
                || it.extension == *extension && other > length / MAX_SHARD_RATIO
        })
    };
    !changes
        .iter()
        .any(|it| it.is_missing() && (it.is_asked || is_needed(it)))
}

/// The files of a commit, as far as they are known.
struct Contents<'a> {
    commit: &'a str,
    /// The listing around the place, with its folder.
    listing: Option<(Arc<Tree>, &'a str)>,
    asked: BTreeSet<String>,
}

impl Contents<'_> {
    /// Adds the paths that are worth comparing, with their lengths.
    fn add_to(&self, paths: &mut BTreeMap<String, u64>) {
        for path in &self.asked {
            paths.entry(path.clone()).or_default();
        }
        let Some((tree, folder)) = &self.listing else {
            return;
        };
        let is_short = tree.items.len() <= MAX_COMPARED;
        let items = tree.items.iter().filter(|it| it.held || is_short);
        for item in items.take(MAX_COMPARED + 1) {
            paths.insert(format!("{folder}{}", item.path), item.length.unwrap_or(0));
        }
    }

    fn listed(&self, path: &str) -> State {
        let found = self.listing.as_ref().and_then(|(tree, folder)| {
            let rest = path.strip_prefix(*folder).filter(|it| tree.covers(it))?;
            Some(tree.get(rest).is_some())
        });
        match found {
            Some(true) => State::Listed,
            Some(false) => State::Absent,
            None => State::Unknown,
        }
    }
}

impl Repository {
    /// Whether `later` serves a caller that asks for the place as well as `earlier` does.
    pub(super) async fn replaces(
        &self,
        later: &Commit,
        earlier: &Commit,
        closure: Closure,
        reach: Reach,
    ) -> bool {
        // If the earlier commit has the stronger promise, the later one can replace it only with files in this host's
        // cache.
        let believes_others = later.promise >= earlier.promise;
        let (old, new) = tokio::join!(
            Box::pin(self.contents(&earlier.id, closure, reach)),
            Box::pin(self.contents(&later.id, closure, reach))
        );
        let mut paths = BTreeMap::new();
        // A job may hold this file alone.
        if earlier.promise != Promise::None && old.listing.is_none() {
            paths.insert(self.place.path.clone(), 0);
        }
        old.add_to(&mut paths);
        new.add_to(&mut paths);
        if paths.len() > MAX_COMPARED {
            return believes_others;
        }
        let paths = self.needed(paths);
        let (old_states, new_states) = tokio::join!(
            Box::pin(self.states(&old, &paths, true, closure, reach)),
            Box::pin(self.states(&new, &paths, believes_others, closure, reach))
        );
        let mut changes = Vec::new();
        for ((path, before), after) in paths.iter().zip(old_states).zip(new_states) {
            changes.push(Change {
                old: before,
                new: after,
                is_asked: new.asked.contains(path),
                extension: path.rsplit_once('.').unwrap_or_default().1.to_owned(),
            });
        }
        loses_nothing(&changes) || earlier.promise == Promise::None && is_in_use(&changes)
    }

    /// The files among `paths`, the largest first. No program needs a README that it does not ask for.
    fn needed(&self, paths: BTreeMap<String, u64>) -> Vec<String> {
        let mut paths: Vec<_> = paths.into_iter().collect();
        paths.sort_by_key(|(_, length)| Reverse(*length));
        let files = paths.into_iter().map(|(path, _)| path);
        files
            .filter(|path| !path.is_empty() && !path.ends_with('/'))
            .filter(|path| !may_be_on_display(path) || path.starts_with(&self.place.path))
            .collect()
    }

    async fn contents<'a>(
        &'a self,
        commit: &'a str,
        closure: Closure,
        reach: Reach,
    ) -> Contents<'a> {
        let tree = match self.tree((FILES, commit), closure, Reach::Here).await {
            None => self.tree((LISTING, commit), closure, reach).await,
            found => found,
        };
        let catalogue = Catalogue::of(&self.notes.node);
        let asked = catalogue.asked_files(self.place.at(commit, "")).await;
        let path = self.place.path.as_str();
        Contents {
            commit,
            listing: tree.map(|(tree, rest)| (tree, &path[..path.len() - rest.len()])),
            asked,
        }
    }

    /// A file is available if this host's cache has it. If this host `believes_others`, it is enough that a job holds
    /// the file, or that only other hosts have asked for it.
    async fn states(
        &self,
        contents: &Contents<'_>,
        paths: &[String],
        believes_others: bool,
        closure: Closure,
        reach: Reach,
    ) -> Vec<State> {
        let (commit, mut names) = (contents.commit, Vec::new());
        for path in paths {
            names.push(self.with_path(path).file_name(commit));
        }
        let (largest, rest) = names.split_at(names.len().min(MAX_ASKED));
        let mut notes: Vec<Found> = self.topic.find_all(largest, reach).await;
        notes.extend(self.topic.find_all(rest, Reach::Here).await);
        let mut states = Vec::new();
        for (path, found) in paths.iter().zip(notes) {
            let at = self.with_path(path);
            let is_of_member = found.youngest.is_some() && found.own.is_none();
            let known = match at.file_at(commit, closure, Reach::Here).await {
                None => match self.record(found.youngest, closure).await {
                    Some(Record::File(file)) => Some((Some(file), false)),
                    Some(Record::Absent) => Some((None, false)),
                    Some(_) | None => None,
                },
                known => known,
            };
            let state = match known {
                Some((Some(file), is_held)) => {
                    if believes_others && (is_held || is_of_member) || at.is_cached(&file).await {
                        State::Available(file)
                    } else {
                        State::Noted(file)
                    }
                }
                Some((None, _)) => State::Absent,
                None => contents.listed(path),
            };
            states.push(state);
        }
        states
    }

    /// Whether this host can give the `file` at the place by itself. An empty one needs no holder.
    async fn is_cached(&self, file: &File) -> bool {
        if file.length == Some(0) {
            return true;
        }
        let Ok(url) = self.place.url() else {
            return false;
        };
        let mut fetch = Fetch::new(url);
        fetch.cacert = self.roots.as_deref().map(<[u8]>::to_vec);
        let Ok(fetch) = fetch.pinned_to(&self.place, file) else {
            return false;
        };
        let catalogue = Catalogue::of(&self.notes.node);
        Box::pin(catalogue.is_cached(fetch)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a changed file in LFS. Its state at the later commit is known only if it `is_loaded`.
    fn change(extension: &str, length: u64, is_loaded: bool) -> Change {
        let file = |digit: &str| {
            State::Available(File::listed(
                &"c".repeat(40),
                Some(&digit.repeat(64)),
                Some(length),
            ))
        };
        Change {
            old: file("1"),
            new: if is_loaded { file("2") } else { State::Unknown },
            is_asked: is_loaded,
            extension: extension.to_owned(),
        }
    }

    #[test]
    fn only_whole_weights_put_a_commit_in_use() {
        for ((extension, length), expected) in [
            (("bin", 2000), true),
            (("safetensors", 5), true),
            (("safetensors", 900), false),
            (("bin", 90_000), false),
        ] {
            let changes = [
                change("safetensors", 1000, true),
                change(extension, length, false),
            ];
            assert_eq!(is_in_use(&changes), expected, "{extension} {length}");
        }
    }
}
