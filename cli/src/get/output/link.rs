//! Makes the node's cache file the output, where nobody could tell it from a copy except by its second link.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use dfnode_gossip::Now;
use dfnode_node::ambient::Clock;
use dfnode_node::store::MAX_FRESH_TIME;
use fiemap::{Fiemap, FiemapExtentFlags};
use rustix::fs::{
    AtFlags, FsWord, Mode, OFlags, StatxFlags, fgetxattr, flistxattr, fstatfs, ioctl_getflags,
    open, statx,
};

use super::hidden;

const EXT4: FsWord = 0xEF53;
const XFS: FsWord = 0x5846_5342;
/// These delay allocation, and update a file's times before the first write through a mapping.
const FILE_SYSTEMS: [FsWord; 2] = [EXT4, XFS];
/// `gunzip`, `unxz` and `bunzip2` refuse a file that has a second link.
const UNPACKED_IN_PLACE: [&str; 9] = ["gz", "tgz", "z", "xz", "txz", "lzma", "bz2", "tbz", "tbz2"];
/// The kernel's limit on an extended attribute, and on the list of their names.
const MAX_ATTRIBUTE_BYTES: usize = 64 * 1024;

/// A cache file that can take the place of a draft.
#[derive(Debug)]
pub(super) struct Linkable {
    file: File,
    since: Now,
}

impl Linkable {
    /// Returns `None` if `cached` must be copied to `draft`, the empty file that is to become `path`.
    pub(super) fn of(cached: &File, draft: &File, path: &Path) -> Option<Self> {
        let extension = path.extension().unwrap_or_default();
        let is_packed = |known: &&str| extension.eq_ignore_ascii_case(known);
        let (theirs, ours) = (cached.metadata().ok()?, draft.metadata().ok()?);
        let is_alike = !UNPACKED_IN_PLACE.iter().any(is_packed)
            && theirs.is_file()
            && theirs.dev() == ours.dev()
            // Another user's node could keep the output open for writing.
            && [0, ours.uid()].contains(&theirs.uid())
            && theirs.mode() & 0o7777 == 0o600
            && FILE_SYSTEMS.contains(&fstatfs(draft).ok()?.f_type)
            && ioctl_getflags(cached).ok()? == ioctl_getflags(draft).ok()?
            && attributes(cached)? == attributes(draft)?;
        is_alike
            .then(|| on_mount_of(draft, cached))?
            .map(|file| Self {
                file,
                since: Clock::now(),
            })
    }

    /// Whether a power cut would leave no more than a beginning of the file at `path`, and would destroy no older one.
    ///
    /// Blocks arrive out of order, and the kernel writes front to end from where it last stopped. So this holds while
    /// the disk has nothing of the file, or only a beginning without gaps.
    pub(super) fn is_safe(&self, path: &Path) -> bool {
        let extents = Fiemap::new(&self.file).map(|one| {
            let one = one.ok()?;
            let is_delayed = one.fe_flags.contains(FiemapExtentFlags::DELALLOC);
            Some((one.fe_logical..one.fe_logical + one.fe_length, is_delayed))
        });
        let on_disk = extents
            .collect::<Option<Vec<_>>>()
            .and_then(|all| beginning_on_disk(&all));
        fs::symlink_metadata(path).is_err()
            && on_disk.is_some_and(|bytes| bytes == 0 || self.may_be_begun())
    }

    /// XFS allocates ahead of what it writes, so its extents prove nothing. A file that is no longer fresh is not lent,
    /// so its copy must not wait for the end.
    fn may_be_begun(&self) -> bool {
        fstatfs(&self.file).is_ok_and(|found| found.f_type == EXT4)
            && Clock::now() - self.since < MAX_FRESH_TIME
    }

    /// Gives the borrowed file the group and mode of `draft`, and the name `path`.
    pub(super) fn link(self, draft: &File, path: &Path, length: u64) -> io::Result<()> {
        let (found, wanted) = (self.file.metadata()?, draft.metadata()?);
        if (found.uid(), found.len(), found.nlink()) != (wanted.uid(), length, 1) {
            return Err(io::Error::other("its owner, length or link count is wrong"));
        }
        if found.gid() != wanted.gid() {
            fchown(&self.file, None, Some(wanted.gid()))?;
        }
        self.file.set_permissions(wanted.permissions())?;
        hidden::link(&self.file, path)
    }
}

/// How many bytes are on the disk, if they are a beginning without gaps that is followed by delayed extents only.
fn beginning_on_disk(extents: &[(Range<u64>, bool)]) -> Option<u64> {
    let mut end = 0;
    for (range, _) in extents.iter().filter(|(_, is_delayed)| !is_delayed) {
        end = (range.start == end).then_some(range.end)?;
    }
    // Without a delayed end, the full length may be on the disk while a former gap is still on its way there.
    extents
        .last()
        .is_none_or(|(_, is_delayed)| *is_delayed)
        .then_some(end)
}

/// Opens `cached` on the mount of `draft`. Links cannot cross mounts, and the node may have its own mount namespace.
fn on_mount_of(draft: &File, cached: &File) -> Option<File> {
    let place = |file: &File| {
        let wanted = StatxFlags::MNT_ID | StatxFlags::INO;
        let found = statx(file, "", AtFlags::EMPTY_PATH, wanted).ok()?;
        let inode = (found.stx_dev_major, found.stx_dev_minor, found.stx_ino);
        Some((found.stx_mnt_id, inode))
    };
    let wanted = Some((place(draft)?.0, place(cached)?.1));
    let by_name = fs::read_link(hidden::own_path(cached))
        .ok()
        .and_then(|path| {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            open(path, flags, Mode::empty()).ok().map(File::from)
        });
    let mut candidates = by_name.into_iter().chain(cached.try_clone().ok());
    candidates.find(|file| place(file) == wanted)
}

/// A file's extended attributes, which include its ACL and security label.
fn attributes(file: &File) -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut names = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = flistxattr(file, &mut names[..]).ok()?;
    let names = names[..length].split(|byte| *byte == 0);
    let read = |name: &[u8]| {
        let mut value = vec![0; MAX_ATTRIBUTE_BYTES];
        let length = fgetxattr(file, name, &mut value[..]).ok()?;
        value.truncate(length);
        Some((name.to_vec(), value))
    };
    names.filter(|name| !name.is_empty()).map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gapless_beginning_may_be_on_disk() {
        // One letter for each byte: on the (d)isk, in (m)emory, or missing.
        for (file, on_disk) in [
            ("", Some(0)),
            ("m m", Some(0)),
            ("ddm m", Some(2)),
            ("d dm", None),
            ("dmdm", None),
            ("mdm", None),
            ("ddd", None),
        ] {
            let present = (0..).zip(file.chars()).filter(|(_, place)| *place != ' ');
            let extents: Vec<_> = present
                .map(|(at, place)| (at..at + 1, place == 'm'))
                .collect();
            assert_eq!(beginning_on_disk(&extents), on_disk, "{file}");
        }
    }
}
