//! The files that one name of a job stands for, as its notes have them.

use std::sync::Arc;

use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{File, HubPath};

use super::{FILES, NoteBody, Repository, text};
use crate::catalogue::notes::chunked;
use crate::catalogue::notes::folder_listing::{Item, Tree, folders_of};
use crate::catalogue::notes::note_topic::RefusalAge;

/// The files of a longer listing get no notes of their own, which would push all others out.
const MAX_SHORT_FILES: usize = 1000;

/// The listing of a job's folder, or its single file.
#[derive(Clone)]
pub(crate) struct JobListing {
    /// The folder or file, at the job's commit.
    pub(super) place: HubPath,
    /// A single file has one item, with an empty path.
    pub(super) tree: Arc<Tree>,
    /// The hub's description of a single file.
    single: Option<File>,
}

/// A listing that this host has a note of.
#[derive(Clone)]
pub(super) struct NotedListing {
    pub(super) listing: JobListing,
    pub(super) note: Note,
    /// By this, other notes refer to it.
    pub(super) id: String,
}

fn id_of(name: &str, first_text: &str) -> String {
    blake3::hash(format!("{name}\n{first_text}").as_bytes()).to_string()
}

impl JobListing {
    /// Without a `tree`, `place` names a file.
    pub(crate) fn new(place: HubPath, tree: Option<Tree>) -> Self {
        let tree = tree.unwrap_or_else(|| {
            Tree::new(vec![Item {
                held: true,
                ..Item::default()
            }])
        });
        Self {
            place,
            tree: Arc::new(tree),
            single: None,
        }
    }

    /// Adds what the hub has said of one of its files.
    pub(super) fn described(mut self, file: File) -> Self {
        let tree = Arc::make_mut(&mut self.tree);
        tree.is_from_node = file.is_from_node;
        if let [item] = &mut tree.items[..]
            && item.path.is_empty()
        {
            item.tag.clone_from(&file.digest);
            self.single = Some(file);
        }
        self
    }

    pub(super) fn is_single(&self) -> bool {
        self.tree.get("").is_some()
    }

    pub(super) fn is_short(&self) -> bool {
        self.tree.items.len() <= MAX_SHORT_FILES
    }

    /// Whether the job has few enough files for a note of each.
    pub(super) fn holds_few(&self) -> bool {
        self.held().nth(MAX_SHORT_FILES).is_none()
    }

    /// The positions of the files that the job has brought into the cluster.
    pub(super) fn held(&self) -> impl Iterator<Item = usize> {
        (0..self.tree.items.len()).filter(|at| self.tree.items[*at].held)
    }

    /// The position of a path of the repository.
    pub(super) fn position(&self, path: &str) -> Option<usize> {
        let rest = path.strip_prefix(&self.place.path)?;
        self.tree
            .items
            .binary_search_by(|it| it.path.as_str().cmp(rest))
            .ok()
    }

    pub(super) fn holds(&self, path: &str) -> bool {
        self.position(path)
            .is_some_and(|at| self.tree.items[at].held)
    }

    pub(super) fn digest_of(&self, path: &str) -> Option<&str> {
        self.tree.items[self.position(path)?].tag.as_deref()
    }

    pub(super) fn place_at(&self, at: usize) -> HubPath {
        let path = format!("{}{}", self.place.path, self.tree.items[at].path);
        self.place.at(&self.place.revision, &path)
    }

    /// Returns `None` for a file without a digest, which no release serves.
    pub(super) fn file_at(&self, at: usize) -> Option<File> {
        let item = &self.tree.items[at];
        let mut file = File::listed(&self.place.revision, Some(item.tag.as_ref()?), item.length);
        file.is_from_node = self.tree.is_from_node;
        Some(self.single.clone().unwrap_or(file))
    }

    /// The name and text of its note.
    pub(super) fn text(&self) -> (String, String) {
        let HubPath { revision, path, .. } = &self.place;
        match &self.single {
            Some(file) => text(
                format!("file {revision} {path}"),
                &NoteBody::File(file.clone()),
            ),
            None => text(format!("{FILES} {revision} {path}"), &*self.tree),
        }
    }

    /// The [id](NotedListing::id) that it will have. `None` if it is too long for a job.
    pub(super) fn id(&self) -> Option<String> {
        let (name, text) = self.text();
        let (name, first) = chunked::divide(name, text, chunked::MAX_JOB_PARTS)?.pop()?;
        Some(id_of(&name, &first))
    }
}

impl Repository {
    /// The listings of `commit` around the place, the youngest first. Those of ended jobs count if no job has replaced
    /// them, and members are asked only for the top folder's.
    #[dfnode_base::compiled_once]
    pub(super) async fn job_listings(&self, commit: &str, reach: Reach) -> Vec<NotedListing> {
        let mut all = Vec::new();
        let folders: Vec<_> = folders_of(&self.place.path).collect();
        for (folder, _) in folders {
            let name = format!("{FILES} {commit} {folder}");
            let found = self.topic.find(&name, Reach::Here).await;
            let mut notes = [found.of_pins, found.of_preheats].concat();
            if notes.is_empty() && folder.is_empty() && reach != Reach::Here {
                notes.extend(self.topic.find(&name, reach).await.youngest);
            } else if notes.is_empty() {
                notes.extend(found.youngest);
            }
            for note in notes {
                if let Some(tree) = self.notes.tree(&self.topic, &note).await {
                    let (place, id) = (self.place.at(commit, folder), id_of(&name, &note.text));
                    let listing = JobListing {
                        place,
                        tree,
                        single: None,
                    };
                    all.push(NotedListing { listing, note, id });
                }
            }
        }
        let name = self.file_name(commit);
        if let Some(note) = self.topic.find(&name, Reach::Here).await.of_job
            && let Some(NoteBody::File(file)) =
                self.record(Some(note.clone()), RefusalAge::default()).await
        {
            let (place, id) = (
                self.place.at(commit, &self.place.path),
                id_of(&name, &note.text),
            );
            let listing = JobListing::new(place, None).described(file);
            all.push(NotedListing { listing, note, id });
        }
        all.sort_by_key(|it| it.note.age);
        all
    }
}
