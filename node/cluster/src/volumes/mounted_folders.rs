//! The folders that pods mount, and their holds.
//!
//! A *tree* is `DATA/volumes/NAME`. Its folder `users` has a symbolic link to the mount point of each of its volumes. That
//! folder is made last and removed first, so a tree that has it is whole.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use dfnode_base::blocking::spawn_blocking;
use dfnode_node::Handle;
use dfnode_node::get::Caller;
use dfnode_node::internal_api::{AllowedContentLocation, Hold, HoldError, HoldKind};
use tracing::warn;

use super::layout::{Layout, NAME_DIGITS};
use crate::error::Error;

/// The folder of the trees, in the data folder.
pub const FOLDER: &str = "volumes";
const USERS: &str = "users";
const HOLD_PREFIX: &str = "volume-";
/// Trees are not synced. Their names depend on this file, so that no pod gets one from before a power cut.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The trees of a host. Its owner makes one change at a time.
pub(super) struct Trees {
    node: Handle,
    folder: PathBuf,
}

impl Trees {
    pub(super) fn new(node: Handle, data: &Path) -> Self {
        let folder = data.join(FOLDER);
        Self { node, folder }
    }

    /// Makes `mount_point` a user of the tree with this layout, and of no other. Returns the tree's name.
    pub(super) async fn add(&self, layout: Layout, mount_point: &Path) -> Result<String, Error> {
        let added = self.try_add(layout, mount_point).await;
        self.remove_unused().await;
        added.map_err(|error| Error::Failed(format!("cannot make the volume: {error}")))
    }

    async fn try_add(&self, layout: Layout, mount_point: &Path) -> Result<String, HoldError> {
        // Without that file, pods share the cached files but no tree.
        let boot = fs::read(BOOT_ID);
        let boot = boot.unwrap_or_else(|_| dfnode_base::ambient::random_bytes::<16>().into());
        let (name, tasks, hooks) = (layout.name(&boot), layout.tasks_over(0), self.node.hooks());
        let hold = Hold {
            id: format!("{HOLD_PREFIX}{name}"),
            kind: HoldKind::Volume,
            owner: Caller::POD.uid,
            payload: Vec::new(),
            tasks: tasks.as_slice().into(),
        };
        let tree = self.folder.join(&name);
        let is_new = !tree.join(USERS).try_exists()?;
        if let Err(error) = hooks.put_hold(hold).await
            && is_new
        {
            return Err(error);
        }
        if is_new {
            hooks
                .secure(&tasks, AllowedContentLocation::OwnCopy)
                .await?;
            let (store, tree) = (hooks.store(), tree.clone());
            let writing = spawn_blocking(move || {
                let store = store.ok_or_else(|| io::Error::other("the node is stopping"))?;
                unless_absent(fs::remove_dir_all(&tree))?;
                // The host's users must not reach the files.
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&tree)?;
                layout.write(&store, &tree)?;
                fs::create_dir(tree.join(USERS)).map_err(HoldError::from)
            });
            writing.await.map_err(io::Error::other)??;
        }
        self.remove_user(mount_point)?;
        symlink(mount_point, user_link(&tree, mount_point))?;
        Ok(name)
    }

    /// Ends a volume, and removes its tree unless that has other users.
    pub(super) async fn release(&self, mount_point: &Path) -> io::Result<()> {
        self.remove_user(mount_point)?;
        self.remove_unused().await;
        Ok(())
    }

    /// The mount points of all volumes. Blocks briefly.
    pub(super) fn mount_points(&self) -> io::Result<Vec<PathBuf>> {
        let mut all = Vec::new();
        for tree in trees_in(&self.folder)? {
            for user in paths_in(&tree.join(USERS))? {
                all.extend(fs::read_link(user));
            }
        }
        Ok(all)
    }

    fn remove_user(&self, mount_point: &Path) -> io::Result<()> {
        let mut trees = trees_in(&self.folder)?.into_iter();
        trees.try_for_each(|tree| unless_absent(fs::remove_file(user_link(&tree, mount_point))))
    }

    /// Removes the trees without users, and ends the holds without trees. After a failure, the next change tries again.
    pub(super) async fn remove_unused(&self) {
        if let Err(error) = self.try_remove_unused().await {
            warn!(%error, "cannot remove a volume that no pod uses");
        }
    }

    async fn try_remove_unused(&self) -> Result<(), HoldError> {
        let mut outcome = Ok(());
        for tree in trees_in(&self.folder)? {
            outcome = remove_if_unused(&tree).await.and(outcome);
        }
        for hold in self.node.hooks().holds() {
            if let Some(name) = hold.id.strip_prefix(HOLD_PREFIX)
                && !self.folder.join(name).try_exists()?
            {
                self.node.hooks().end_hold(&hold.id).await?;
            }
        }
        Ok(outcome?)
    }
}

async fn remove_if_unused(tree: &Path) -> io::Result<()> {
    if paths_in(&tree.join(USERS))?.is_empty() {
        unless_absent(fs::remove_dir(tree.join(USERS)))?;
        tokio::fs::remove_dir_all(tree).await?;
    }
    Ok(())
}

fn user_link(tree: &Path, mount_point: &Path) -> PathBuf {
    let hash = blake3::hash(mount_point.as_os_str().as_encoded_bytes());
    tree.join(USERS).join(hash.to_string())
}

/// The trees in `folder`. Anything with another kind of name is not dfnode's.
fn trees_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = paths_in(folder)?;
    all.retain(|it| {
        let name = it.file_name().unwrap_or_default().as_encoded_bytes();
        name.len() == NAME_DIGITS && name.iter().all(u8::is_ascii_hexdigit)
    });
    Ok(all)
}

fn paths_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    unless_absent(fs::read_dir(folder).and_then(|all| all.map(|it| Ok(it?.path())).collect()))
}

fn unless_absent<T: Default>(outcome: io::Result<T>) -> io::Result<T> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        outcome => outcome,
    }
}
