//! What a pod will see, and how that is made from cached files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use dfnode_node::internal_api::HoldError;
use dfnode_node::store::{Store, UnsavedHold};
use dfnode_tracker::{TaskId, VersionId};

/// The folders of a tree that are mounted. The second is empty, because a read-only overlay needs two.
pub const LAYERS: [&str; 2] = ["files", "empty"];
/// The length of a tree's name.
pub(super) const NAME_DIGITS: usize = 48;

/// A pod may run as any user. The owner's right to write is for the daemon, which has no capabilities.
const FILE_MODE: u32 = 0o644;
const FOLDER_MODE: u32 = 0o755;
const PROGRAM_MODE: u32 = 0o755;

/// A version that a pod may read, and that the cache does not evict meanwhile.
pub(super) struct HeldVersion {
    pub(super) task: TaskId,
    pub(super) version: VersionId,
    /// The file that was verified for this pod. An older tree may have the same version in one that the cache has given up.
    pub(super) inode: Option<u64>,
    pub(super) length: u64,
    pub(super) _hold: UnsavedHold,
}

/// The content of a volume.
pub(super) struct Layout {
    pub(super) files: Vec<HeldVersion>,
    pub(super) items: BTreeMap<PathBuf, Item>,
}

/// What a volume has at a path.
pub(super) enum Item {
    File {
        /// Its place in [`Layout::files`].
        index: usize,
        /// Its offset and length there, if that is a shared folder's pack.
        packed: Option<(u64, u64)>,
        is_program: bool,
    },
    EmptyFile,
    Folder,
    Link(PathBuf),
}

impl Item {
    pub(super) const fn whole(index: usize) -> Self {
        Self::File {
            index,
            packed: None,
            is_program: false,
        }
    }
}

impl Layout {
    /// Its tasks of more than `bytes`.
    pub(super) fn tasks_over(&self, bytes: u64) -> Vec<TaskId> {
        let longer = self.files.iter().filter(|it| it.length > bytes);
        longer.map(|it| it.task).collect()
    }

    /// A name that only layouts with the same content and `salt` have.
    pub(super) fn name(&self, salt: &[u8]) -> String {
        let mut hasher = blake3::Hasher::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&bytes.len().to_le_bytes()).update(bytes);
        };
        add(salt);
        for (path, item) in &self.items {
            add(path.as_os_str().as_encoded_bytes());
            match item {
                // The source may give an empty file without a version.
                Item::File {
                    index, is_program, ..
                } if self.files[*index].length == 0 => add(&[u8::from(*is_program)]),
                Item::File {
                    index,
                    packed,
                    is_program,
                } => {
                    let file = &self.files[*index];
                    add(format!("file {:?} {packed:?} {is_program}", file.inode).as_bytes());
                    add(file.task.as_bytes());
                    add(file.version.as_bytes());
                }
                Item::EmptyFile => add(b"empty"),
                Item::Folder => add(b"folder"),
                Item::Link(target) => {
                    add(b"link");
                    add(target.as_os_str().as_encoded_bytes());
                }
            }
        }
        hasher.finalize().to_hex()[..NAME_DIGITS].to_owned()
    }

    /// Makes the [`LAYERS`] in the empty folder `tree`. Blocking.
    pub(super) fn write(&self, store: &Store, tree: &Path) -> Result<(), HoldError> {
        let [top, empty] = LAYERS.map(|it| tree.join(it));
        // All folders come first, so that no path leads through a link.
        let mut folders = BTreeSet::from([Path::new("")]);
        for (path, item) in &self.items {
            if !path
                .components()
                .all(|it| matches!(it, Component::Normal(_)))
            {
                return Err(io::Error::from(io::ErrorKind::InvalidFilename).into());
            }
            let is_folder = matches!(item, Item::Folder);
            folders.extend(path.ancestors().skip(usize::from(!is_folder)));
        }
        for folder in folders.iter().map(|it| top.join(it)).chain([empty]) {
            fs::create_dir(&folder)?;
            fs::set_permissions(&folder, Permissions::from_mode(FOLDER_MODE))?;
        }
        for (path, item) in &self.items {
            let path = top.join(path);
            match *item {
                Item::File {
                    index,
                    packed,
                    is_program,
                } => {
                    let file = &self.files[index];
                    let version = (file.task, file.version);
                    let mode = if is_program { PROGRAM_MODE } else { FILE_MODE };
                    if file.length == 0 {
                        create(&path, mode)?;
                    } else if let Some(range) = packed {
                        if range.1 >= store.usable_disk_bytes() {
                            return Err(HoldError::NoRoom);
                        }
                        let pack = tree.join(format!("pack-{index}"));
                        if !pack.exists() {
                            store.link(version, 0, &pack)?;
                        }
                        unpack(&pack, range, create(&path, mode)?)?;
                    } else {
                        store.link(version, mode, &path)?;
                    }
                }
                Item::EmptyFile => drop(create(&path, FILE_MODE)?),
                Item::Folder => {}
                Item::Link(ref target) => symlink(target, path)?,
            }
        }
        Ok(())
    }
}

fn create(path: &Path, mode: u32) -> io::Result<File> {
    let file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    Ok(file)
}

fn unpack(pack: &Path, (offset, length): (u64, u64), mut file: File) -> io::Result<()> {
    let mut pack = File::open(pack)?;
    pack.seek(SeekFrom::Start(offset))?;
    if io::copy(&mut pack.take(length), &mut file)? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}
