//! Exposes the disk model as a FUSE file system.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};

use super::platter::{DiskModel, Node, to_usize};

/// Disables the kernel's caches, so that every lookup reaches the model.
const ZERO_TTL: Duration = Duration::ZERO;
/// In blocks of 4 KiB: 64 GiB, most of it free.
const BLOCKS: u64 = 16 << 20;
const BLOCK_BYTES: u32 = 4096;

/// A disk whose power can be cut; unmounted on drop.
pub(super) struct Disk {
    platter: Arc<Mutex<DiskModel>>,
    _session: BackgroundSession,
}

/// Creates /dev/fuse if it is missing. Every Debian kernel supports FUSE.
pub(crate) fn make_device() {
    if !Path::new("/dev/fuse").exists() {
        let make = Command::new("mknod")
            .args(["/dev/fuse", "c", "10", "229"])
            .status();
        assert!(make.unwrap().success());
    }
}

impl Disk {
    pub(super) fn mount(at: &Path, seed: u64) -> Self {
        fs::create_dir_all(at).unwrap();
        let platter = Arc::new(Mutex::new(DiskModel::new(seed)));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("power-cut".to_owned())];
        let session = fuser::spawn_mount(Service(Arc::clone(&platter)), at, &config);
        Self {
            platter,
            _session: session.unwrap(),
        }
    }

    /// What a power cut could destroy of the files that have a name.
    pub(super) fn unsynced_bytes(&self) -> u64 {
        lock(&self.platter).unsynced_bytes()
    }

    /// Simulates a power cut. Any unsynced data may be lost.
    pub(super) fn lose_power(&self) {
        lock(&self.platter).lose_power();
    }
}

fn lock(platter: &Mutex<DiskModel>) -> MutexGuard<'_, DiskModel> {
    platter.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Service(Arc<Mutex<DiskModel>>);

impl Service {
    fn on<T>(&self, number: INodeNo, act: impl FnOnce(&mut Node) -> T) -> Result<T, Errno> {
        lock(&self.0).node(number.0).map(act)
    }

    fn attributes(&self, number: u64) -> Result<FileAttr, Errno> {
        self.on(INodeNo(number), |node| attributes(number, node))
    }

    fn make(&self, folder: INodeNo, name: &OsStr, node: Node) -> Result<FileAttr, Errno> {
        let number = lock(&self.0).make(folder.0, name, node)?;
        self.attributes(number)
    }
}

pub(crate) fn empty_attributes(number: u64, kind: FileType) -> FileAttr {
    attributes(number, &Node::new(kind, 0o700, (0, 0)))
}

fn attributes(number: u64, node: &Node) -> FileAttr {
    let now = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: INodeNo(number),
        size: node.bytes.len() as u64,
        blocks: (node.bytes.len() as u64).div_ceil(512),
        atime: now,
        mtime: now,
        ctime: now,
        crtime: now,
        kind: node.kind,
        perm: u16::try_from(node.mode & 0o7777).unwrap(),
        nlink: 1,
        uid: node.owner.0,
        gid: node.owner.1,
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

fn answer(reply: ReplyEmpty, done: Result<(), Errno>) {
    match done {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn answer_entry(reply: ReplyEntry, found: Result<FileAttr, Errno>) {
    match found {
        Ok(found) => reply.entry(&ZERO_TTL, &found, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn answer_attributes(reply: ReplyAttr, found: Result<FileAttr, Errno>) {
    match found {
        Ok(found) => reply.attr(&ZERO_TTL, &found),
        Err(error) => reply.error(error),
    }
}

fn new_node(kind: FileType, mode: Mode, owner: Owner) -> Node {
    Node::new(kind, mode.bits().into(), (owner.uid, owner.gid))
}

impl Filesystem for Service {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = lock(&self.0).find(parent.0, name);
        answer_entry(reply, found.and_then(|number| self.attributes(number)));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        answer_attributes(reply, self.attributes(ino.0));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        wanted: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr {
            mode,
            uid,
            gid,
            size,
            ..
        } = wanted;
        let changed = self.on(ino, |node| {
            node.mode = mode.map_or(node.mode, |it| it.bits().into());
            node.owner = (uid.unwrap_or(node.owner.0), gid.unwrap_or(node.owner.1));
            if let Some(size) = size {
                node.set_length(size);
            }
            attributes(ino.0, node)
        });
        answer_attributes(reply, changed);
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        answer_entry(reply, self.make(parent, name, new_node(kind, mode, owner)));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let node = new_node(FileType::Directory, mode, owner);
        answer_entry(reply, self.make(parent, name, node));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let node = new_node(FileType::RegularFile, mode, owner);
        match self.make(parent, name, node) {
            Ok(new) => reply.created(
                &ZERO_TTL,
                &new,
                Generation(0),
                FileHandle(0),
                FopenFlags::FOPEN_DIRECT_IO,
            ),
            Err(error) => reply.error(error),
        }
    }

    fn link(
        &self,
        _: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        let mut platter = lock(&self.0);
        let linked = match platter.find(newparent.0, newname) {
            Ok(_) => Err(Errno::EEXIST),
            Err(_) => platter.link(newparent.0, newname, ino.0),
        };
        drop(platter);
        answer_entry(reply, linked.and_then(|()| self.attributes(ino.0)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer(reply, lock(&self.0).unlink(parent.0, name));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer(reply, lock(&self.0).unlink(parent.0, name));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut platter = lock(&self.0);
        let renamed = platter.find(parent.0, name).and_then(|number| {
            // An existing target is replaced.
            let _ = platter.unlink(newparent.0, newname);
            platter.link(newparent.0, newname, number)?;
            platter.node(parent.0)?.names.remove(name);
            Ok(())
        });
        drop(platter);
        answer(reply, renamed);
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.on(ino, |_| ()) {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let read = self.on(ino, |node| {
            let start = to_usize(offset).min(node.bytes.len());
            let end = node.bytes.len().min(start + to_usize(size.into()));
            node.bytes[start..end].to_vec()
        });
        match read {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.on(ino, |node| node.write(offset, data)) {
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap()),
            Err(error) => reply.error(error),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        answer(reply, self.on(ino, Node::sync));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        answer(reply, self.on(ino, Node::sync));
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let names = self.on(ino, |node| node.names.clone());
        let names = match names {
            Ok(names) => names,
            Err(error) => return reply.error(error),
        };
        for (place, (name, number)) in (1..).zip(names).skip(to_usize(offset)) {
            let kind = self.on(INodeNo(number), |node| node.kind);
            if reply.add(
                INodeNo(number),
                place,
                kind.unwrap_or(FileType::RegularFile),
                name,
            ) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(
            BLOCKS,
            BLOCKS,
            BLOCKS,
            BLOCKS,
            BLOCKS,
            BLOCK_BYTES,
            255,
            BLOCK_BYTES,
        );
    }
}
