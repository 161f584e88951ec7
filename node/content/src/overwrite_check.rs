//! Checks whether an existing output file or folder may be replaced, and preserves its owner and permissions.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;

/// The extended attribute that holds the POSIX ACL.
const ACL: &str = "system.posix_acl_access";
/// The one with the ACL that a folder gives to its new entries.
const DEFAULT_ACL: &str = "system.posix_acl_default";
/// An upper bound on the size of an ACL on any file system.
const MAX_ACL_BYTES: usize = 64 * 1024;
const STICKY: u32 = 0o1000;
const WRITE_BY_OTHERS: u32 = 0o022;
const GROUP: u32 = 0o070;
/// The receiver can always enter and empty a folder.
pub(crate) const OWNER_BITS: u32 = 0o700;

/// Fails if `found` at `path` belongs to another user in a shared sticky folder such as `/tmp`, because that user would
/// get the download or choose its place. This mirrors `fs.protected_regular`, `_fifos` and `_symlinks` of the kernel.
///
/// # Errors
///
/// Also if the folder that contains `path` cannot be examined.
pub fn check(path: &Path, found: &Metadata) -> io::Result<()> {
    let folder = folder_around(path)?;
    let me = rustix::process::geteuid().as_raw();
    let is_foreign = found.uid() != me && found.uid() != folder.uid();
    if !(is_common(&folder) && is_foreign) {
        return Ok(());
    }
    let owner = found.uid();
    let problem = if found.is_symlink() {
        let link = path.display();
        format!(
            "the symlink {link} belongs to user {owner}, who would choose where the download goes"
        )
    } else if found.is_file() || found.is_dir() || found.file_type().is_fifo() {
        format!("it belongs to user {owner}, who would get the download")
    } else {
        return Ok(());
    };
    let what = format!("{problem}; remove it or choose another name");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, what))
}

/// Whether other users can put their own files into `folder`, but cannot replace ours.
pub fn is_common(folder: &Metadata) -> bool {
    folder.mode() & STICKY != 0 && folder.mode() & WRITE_BY_OTHERS != 0
}

/// Whether the owner of `found` could replace this user's file at `path` anyway, as in a team's folder.
pub fn is_of_a_writer(path: &Path, found: &Metadata) -> bool {
    let me = rustix::process::geteuid().as_raw();
    folder_around(path).is_ok_and(|folder| {
        [0, me, folder.uid()].contains(&found.uid())
            || folder.mode() & WRITE_BY_OTHERS != 0 && !is_common(&folder)
    })
}

fn folder_around(path: &Path) -> io::Result<Metadata> {
    fs::metadata(Path::new(".").join(path.parent().unwrap_or(path)))
}

/// Copies the permissions and, if allowed, the owner of what lies at `path` to `new`, if both are files or both folders.
///
/// # Errors
///
/// On I/O errors, and if [`check`] refuses the file, which may have appeared since the output was opened.
pub fn copy_permissions(new: &File, path: &Path) -> io::Result<()> {
    let Ok(old) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    let fresh = new.metadata()?;
    if old.file_type() != fresh.file_type() {
        return Ok(());
    }
    // There is no race after this check: in a sticky folder, other users cannot replace the file.
    check(path, &old)?;
    remove_inherited(new, ACL)?;
    // A group member can set the group even if it cannot set the owner.
    let has_group = old.gid() == fresh.gid() || fchown(new, None, Some(old.gid())).is_ok();
    let has_owner = old.uid() == fresh.uid() || fchown(new, Some(old.uid()), None).is_ok();
    // Drop setuid and setgid if the ownership changes. A folder's setgid only passes on its group.
    let is_kept = has_group && (has_owner || old.is_dir());
    let mut mode = old.mode() & if is_kept { 0o7777 } else { 0o1777 };
    if old.is_dir() {
        mode |= OWNER_BITS;
        remove_inherited(new, DEFAULT_ACL)?;
        if !copy_acl(new, path, DEFAULT_ACL, has_group)? {
            return Err(io::Error::other("its default ACL cannot be kept"));
        }
    }
    if !has_group && !old.is_dir() {
        // The group bits were meant for another group.
        mode &= !GROUP;
    } else if !copy_acl(new, path, ACL, has_group)? {
        // With an ACL, the group bits are the ACL mask, not the group's permissions.
        mode &= !GROUP;
    } else if !has_group && !has_acl(new, ACL) {
        // The members of the new group have been among the others so far.
        mode = mode & !GROUP | mode << 3 & GROUP;
    }
    if new.metadata()?.mode() & 0o7777 == mode {
        // Some file systems have fixed permissions and refuse `chmod`.
        return Ok(());
    }
    new.set_permissions(Permissions::from_mode(mode))
}

/// A new file gets its folder's default ACL, which may admit users who could not read the old file.
fn remove_inherited(new: &File, acl: &str) -> io::Result<()> {
    if has_acl(new, acl) {
        fremovexattr(new, acl)?;
    }
    Ok(())
}

fn has_acl(file: &File, acl: &str) -> bool {
    fgetxattr(file, acl, &mut [0_u8; 0][..]).is_ok()
}

/// Gives the owning group of an encoded ACL the rights of others.
fn demote_group(list: &mut [u8]) {
    const OWNING_GROUP: u8 = 0x04;
    const OTHERS: u8 = 0x20;
    // A version of four bytes precedes the entries, each a tag, rights and an id in little endian.
    let (entries, _) = list.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>();
    let rights = entries
        .iter()
        .find(|it| it[0] == OTHERS)
        .map_or(0, |it| it[2]);
    for entry in entries.iter_mut().filter(|it| it[0] == OWNING_GROUP) {
        entry[2] = rights;
    }
}

/// Returns `false` if `path` has an ACL that cannot be set on `new`.
fn copy_acl(new: &File, path: &Path, acl: &str, has_group: bool) -> io::Result<bool> {
    let mut list = vec![0; MAX_ACL_BYTES];
    match getxattr(path, acl, &mut list[..]) {
        Ok(length) => {
            if !has_group {
                demote_group(&mut list[..length]);
            }
            Ok(fsetxattr(new, acl, &list[..length], XattrFlags::empty()).is_ok())
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;

    use super::*;

    /// An ACL that grants only read/write to the owner and read to user 4321.
    fn list_for_one() -> Vec<u8> {
        let entries: [(u16, u16, u32); 5] = [
            (0x01, 6, u32::MAX),
            (0x02, 4, 4321),
            (0x04, 0, u32::MAX),
            (0x10, 4, u32::MAX),
            (0x20, 0, u32::MAX),
        ];
        let mut list = 2_u32.to_le_bytes().to_vec();
        for (tag, rights, id) in entries {
            list.extend(tag.to_le_bytes());
            list.extend(rights.to_le_bytes());
            list.extend(id.to_le_bytes());
        }
        list
    }

    #[test]
    fn another_group_gets_only_the_rights_of_others() {
        let mut list = list_for_one();
        // The rights of the third entry, the owning group.
        list[4 + 2 * 8 + 2] = 7;
        demote_group(&mut list);
        assert_eq!(list, list_for_one());
    }

    #[test]
    fn a_replaced_file_keeps_its_acl() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        let file = File::create(&old).unwrap();
        let list = list_for_one();
        match fsetxattr(&file, ACL, &list, XattrFlags::empty()) {
            // Not every file system supports ACLs.
            Err(Errno::OPNOTSUPP) => return,
            set => set.unwrap(),
        }
        let new = File::create(&new).unwrap();
        copy_permissions(&new, &old).unwrap();
        let mut found = vec![0; 1024];
        let length = fgetxattr(&new, ACL, &mut found[..]).unwrap();
        assert_eq!(found[..length], list);
    }

    #[test]
    fn a_replaced_file_gains_no_default_acl() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        fs::write(&old, "").unwrap();
        fs::set_permissions(&old, Permissions::from_mode(0o640)).unwrap();
        let (name, list) = ("system.posix_acl_default", list_for_one());
        match rustix::fs::setxattr(folder.path(), name, &list, XattrFlags::empty()) {
            Err(Errno::OPNOTSUPP) => return dfnode_testkit::skip::skip_unless_ci("needs ACLs"),
            set => set.unwrap(),
        }
        let new = File::create(&new).unwrap();
        let acl = || fgetxattr(&new, ACL, &mut [0_u8; 1024][..]);
        assert_eq!(acl(), Ok(list.len()));
        copy_permissions(&new, &old).unwrap();
        assert_eq!(acl(), Err(Errno::NODATA));
        assert_eq!(new.metadata().unwrap().mode() & 0o7777, 0o640);
    }

    #[test]
    fn a_replaced_folder_keeps_both_acls() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let list = list_for_one();
        for acl in [DEFAULT_ACL, ACL] {
            match rustix::fs::setxattr(old.path(), acl, &list, XattrFlags::empty()) {
                Err(Errno::OPNOTSUPP) => return dfnode_testkit::skip::skip_unless_ci("needs ACLs"),
                set => set.unwrap(),
            }
        }
        fs::set_permissions(old.path(), Permissions::from_mode(0o740)).unwrap();
        copy_permissions(&File::open(new.path()).unwrap(), old.path()).unwrap();
        for acl in [DEFAULT_ACL, ACL] {
            let [old, new] = [&old, &new].map(|folder| {
                let mut found = [0_u8; 64];
                getxattr(folder.path(), acl, &mut found[..]).unwrap();
                found
            });
            assert_eq!(old, new, "{acl}");
        }
    }

    /// Changing file owners requires root.
    #[test]
    fn planted_files_in_shared_folders_are_refused() {
        if !rustix::process::geteuid().is_root() {
            return dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        fs::write(&path, "").unwrap();
        let judge = |mode: u32, owner: u32| {
            fs::set_permissions(folder.path(), Permissions::from_mode(mode)).unwrap();
            chown(&path, Some(owner), None).unwrap();
            check(&path, &fs::metadata(&path).unwrap()).is_ok()
        };
        assert!(!judge(0o1777, 4321));
        assert!(!judge(0o1775, 4321));
        assert!(judge(0o1777, 0), "one's own");
        assert!(judge(0o755, 4321), "root writes into a user's folder");
    }
}
