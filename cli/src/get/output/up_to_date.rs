//! Decides whether an output is right already. That needs no node and no right to write.
//!
//! A file is right if it has the wanted digest, and so is a link that leads to it. A stamp saves reading it, unless
//! the file is another user's.
//!
//! Another user's file, link, lock or draft counts only if that user could replace the output anyway. A link may be
//! accepted or replaced, but that gives no right to write through it.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_base::blocking::spawn_blocking;
use dfnode_content::download_stamp::Stamp;
use dfnode_content::overwrite_check;
use dfnode_content::safe_output_path::Destination;
use dfnode_source::Entry;
use dfnode_source::hubs::{DigestKind, FileHasher, MAX_GIT_BYTES};
use rustix::fs::{Access, Mode, OFlags, access, open};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::{folder_of, symlinks};
use crate::checksum::{self, Algorithm, Checksum};

const SHA1_DIGITS: usize = 40;

/// What an output must hold.
#[derive(Debug, Default)]
pub(in crate::get) struct ExpectedContent {
    /// The listed length. A store may unpack an object on the way, so a stamp counts with any other too.
    length: Option<u64>,
    digest: Option<ExpectedDigest>,
    stamp: Option<Stamp>,
    /// The inode and the time of change of the last file that had another digest.
    rejected: Option<(u64, i64, i64)>,
}

#[derive(Debug, Clone)]
enum ExpectedDigest {
    /// Git's digest, or the SHA-256 of a file in LFS.
    Hub(String),
    Plain(Checksum),
}

impl ExpectedContent {
    pub(in crate::get) fn of_hub(entry: &Entry) -> Self {
        Self {
            length: entry.length,
            digest: entry.tag.clone().map(ExpectedDigest::Hub),
            ..Self::default()
        }
    }

    /// The file of a store or a web folder. Its entity tag is often its MD5.
    pub(in crate::get) fn of_object(entry: &Entry) -> Self {
        let tag = entry.tag.as_deref();
        let md5 = tag.and_then(Checksum::bare);
        Self {
            length: entry.length,
            digest: md5
                .filter(|it| it.algorithm == Algorithm::Md5)
                .map(ExpectedDigest::Plain),
            ..Self::default()
        }
    }

    pub(in crate::get) fn of_checksum(checksum: Checksum) -> Self {
        Self {
            digest: Some(ExpectedDigest::Plain(checksum)),
            ..Self::default()
        }
    }

    pub(in crate::get) const fn with_stamp(mut self, stamp: Option<Stamp>) -> Self {
        self.stamp = stamp;
        self
    }

    /// Whether the file is read every time. Older releases saved and stamped a hub's files in git unchecked.
    pub(in crate::get) fn is_always_read(&self) -> bool {
        matches!(&self.digest, Some(ExpectedDigest::Hub(it)) if it.len() == SHA1_DIGITS)
            && self.length.is_some_and(|it| it <= MAX_GIT_BYTES)
    }

    pub(in crate::get) fn has_stamp(&self, path: &Path) -> bool {
        self.stamp.is_some_and(|it| it.is_on(path))
    }

    /// Whether only the digest counts for the file at `path`, because another user can have set its time.
    pub(in crate::get) fn distrusts(&self, path: &Path) -> bool {
        let trusted = [0, rustix::process::geteuid().as_raw()];
        self.digest.is_some() && fs::metadata(path).is_ok_and(|it| !trusted.contains(&it.uid()))
    }

    /// Whether `destination` is right. If `is_vouched`, it has not changed since it was last found right.
    pub(in crate::get) async fn is_at(
        &mut self,
        destination: &Destination,
        is_vouched: bool,
    ) -> bool {
        let path = &destination.path;
        let found = fs::metadata(path).ok();
        let Some(found) = found.filter(|it| it.is_file() && may_keep(destination)) else {
            return false;
        };
        let has_length = self.length.is_none_or(|it| it == found.len());
        if !has_length && matches!(self.digest, Some(ExpectedDigest::Hub(_))) {
            return false;
        }
        if self.length == Some(0) {
            return has_length;
        }
        if !self.is_always_read() && (is_vouched || self.has_stamp(path)) && !self.distrusts(path) {
            return true;
        }
        let identity = Some((found.ino(), found.ctime(), found.ctime_nsec()));
        if self.rejected == identity {
            return false;
        }
        let Some((file, found)) = self.read(path).await else {
            self.rejected = identity;
            return false;
        };
        if let Some(stamp) = self.stamp.filter(|_| !self.is_always_read())
            && is_reached_directly(destination, &found)
        {
            // Without the stamp, the next download reads the file again.
            let _ = stamp.add(&file, &found);
        }
        true
    }

    /// Whether the file at `path` has the digest, whoever owns it.
    pub(in crate::get) async fn has_digest(&self, path: &Path) -> bool {
        self.read(path).await.is_some()
    }

    /// Returns the file if it has the digest, and what it was like before it was read.
    async fn read(&self, path: &Path) -> Option<(File, Metadata)> {
        let (digest, length, path) = (self.digest.clone()?, self.length, path.to_owned());
        let stop = CancellationToken::new();
        let _stops_if_dropped = stop.clone().drop_guard();
        let read = move || {
            // A pipe may have taken the file's place.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = File::from(open(&path, flags, Mode::empty()).ok()?);
            let found = file.metadata().ok().filter(Metadata::is_file)?;
            let is_up_to_date = length.is_none_or(|it| it == found.len())
                && digest.is_of(&file, found.len(), &stop);
            is_up_to_date.then_some((file, found))
        };
        spawn_blocking(read).await.ok()?
    }
}

impl ExpectedDigest {
    fn is_of(&self, file: &File, length: u64, stop: &CancellationToken) -> bool {
        let digest = match self {
            Self::Plain(checksum) => return checksum.verify(file, length, stop).is_ok(),
            Self::Hub(digest) => digest,
        };
        // A short file may be one in git, if the repository uses SHA-256.
        let kind = if length <= MAX_GIT_BYTES || digest.len() == SHA1_DIGITS {
            DigestKind::Git
        } else {
            DigestKind::Sha256
        };
        let mut hasher = FileHasher::new(kind, digest, length);
        checksum::read(file, length, stop, |bytes| hasher.update(bytes)).is_ok()
            && hasher.check(digest).is_ok()
    }
}

/// Whether the file at `destination` may stay: this user can read it, and it and the links to it belong to users who
/// could replace the output anyway.
pub(in crate::get) fn may_keep(destination: &Destination) -> bool {
    let path = &destination.path;
    let check = || {
        symlinks::check(path)?;
        let file = symlinks::resolve(path)?;
        let found = fs::symlink_metadata(&file)?;
        if found.is_file() {
            access(&file, Access::READ_OK)?;
        }
        overwrite_check::check(&file, &found)
    };
    links_in(destination).all(|(link, found)| overwrite_check::is_of_a_writer(link, &found))
        && check().is_ok()
}

/// The links in the part of the path that dfnode has chosen.
fn links_in(destination: &Destination) -> impl Iterator<Item = (&Path, Metadata)> {
    let parts = destination.path.ancestors().take(destination.chosen);
    let found = parts.filter_map(|part| Some((part, fs::symlink_metadata(part).ok()?)));
    found.filter(|(_, found)| found.is_symlink())
}

pub(in crate::get) fn has_links(destination: &Destination) -> bool {
    links_in(destination).next().is_some()
}

/// Whether `found` is the file that a download to `destination` would replace. Not even a stamp goes through a link.
fn is_reached_directly(destination: &Destination, found: &Metadata) -> bool {
    let held = destination.hold().ok().flatten();
    let there = held.and_then(|it| fs::symlink_metadata(it.path()).ok());
    there.is_some_and(|it| (it.dev(), it.ino()) == (found.dev(), found.ino()))
}

/// The files of a command, by their paths without links to folders.
#[derive(Debug)]
pub(in crate::get) struct PlannedOutputs(BTreeMap<PathBuf, Vec<(Url, Option<String>)>>);

impl PlannedOutputs {
    pub(in crate::get) fn new<'a>(files: impl Iterator<Item = (PathBuf, &'a Entry)>) -> Self {
        let mut places = BTreeMap::<_, Vec<_>>::new();
        for (place, entry) in files.filter_map(|(path, entry)| Some((place_of(&path)?, entry))) {
            let content = (entry.url.clone(), entry.tag.clone());
            places.entry(place).or_default().push(content);
        }
        Self(places)
    }

    /// Whether `path` leads to a file that the command is going to give other content than that of `entry`.
    pub(in crate::get) fn will_change(&self, path: &Path, entry: &Entry) -> bool {
        let next = |it: &PathBuf| place_of(&folder_of(it).join(fs::read_link(it).ok()?));
        let way = std::iter::successors(place_of(path), next).take(symlinks::MAX_LINKS as usize);
        let mut contents = way.filter_map(|place| self.0.get(&place)).flatten();
        contents.any(|(url, tag)| *url != entry.url && (tag.is_none() || *tag != entry.tag))
    }
}

fn place_of(path: &Path) -> Option<PathBuf> {
    Some(folder_of(path).canonicalize().ok()?.join(path.file_name()?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    use dfnode_tracker::TaskId;

    use super::*;

    const SHA256_OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    fn entry(name: &str, tag: &str) -> Entry {
        let mut entry = Entry::new(name, format!("hf://team/model/{name}").parse().unwrap());
        (entry.length, entry.tag) = (Some(3), Some(tag.to_owned()));
        entry
    }

    fn wanted() -> ExpectedContent {
        let entry = entry("w", SHA256_OF_ABC);
        let url = TaskId::from_bytes([1; 32]);
        ExpectedContent::of_hub(&entry)
            .with_stamp(entry.version().map(|version| Stamp { url, version }))
    }

    async fn is_up_to_date(path: &Path) -> bool {
        let mut destination = Destination::new(path.to_owned(), 1);
        destination.listed = 1;
        wanted().is_at(&destination, false).await
    }

    #[tokio::test]
    async fn the_digest_decides_and_links_get_no_stamp() {
        let folder = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| folder.path().join(name));
        symlink(&file, &link).unwrap();
        assert!(!is_up_to_date(&link).await);
        fs::write(&file, "abc").unwrap();
        let time = std::time::UNIX_EPOCH + std::time::Duration::new(1_700_000_000, 1);
        File::open(&file).unwrap().set_modified(time).unwrap();
        assert!(is_up_to_date(&link).await && !wanted().has_stamp(&file));
        assert!(is_up_to_date(&file).await && wanted().has_stamp(&file));
        fs::write(&link, "xyz").unwrap();
        assert!(!is_up_to_date(&file).await && !is_up_to_date(&link).await);
    }

    #[tokio::test]
    async fn another_users_file_counts_only_among_writers() {
        if !rustix::process::geteuid().is_root() {
            return dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        let folder = tempfile::tempdir().unwrap();
        let [own, theirs, link] = ["own", "theirs", "link"].map(|name| folder.path().join(name));
        for file in [&own, &theirs] {
            fs::write(file, "abc").unwrap();
        }
        symlink(&own, &link).unwrap();
        for path in [&theirs, &link] {
            lchown(path, Some(4321), None).unwrap();
        }
        for (mode, expected) in [
            (0o2775, [true, true]),
            (0o1777, [false, false]),
            (0o755, [true, false]),
        ] {
            fs::set_permissions(folder.path(), fs::Permissions::from_mode(mode)).unwrap();
            let found = [is_up_to_date(&theirs).await, is_up_to_date(&link).await];
            assert_eq!(found, expected, "{mode:o}");
        }
    }

    #[tokio::test]
    async fn another_users_stamp_does_not_count() {
        if !rustix::process::geteuid().is_root() {
            return dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o2775)).unwrap();
        let path = folder.path().join("file");
        fs::write(&path, "xyz").unwrap();
        let stamp = wanted().stamp.unwrap();
        stamp.put(&File::open(&path).unwrap(), true).unwrap();
        assert!(is_up_to_date(&path).await);
        lchown(&path, Some(4321), None).unwrap();
        assert!(!is_up_to_date(&path).await);
    }

    #[test]
    fn a_link_to_a_changing_file_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| folder.path().join(name));
        symlink("b", &a).unwrap();
        for (tag, will_change) in [("1", false), ("2", true)] {
            let entries = [entry("a", "1"), entry("b", tag)];
            let places = PlannedOutputs::new([a.clone(), b.clone()].into_iter().zip(&entries));
            assert_eq!(places.will_change(&a, &entries[0]), will_change);
            assert!(!places.will_change(&b, &entries[1]));
        }
    }
}
