//! Changing file owners requires root.

use std::fs::Permissions;
use std::io::{Read as _, Write as _, pipe};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

use super::*;

const ALICE: u32 = 4321;
const BOB: u32 = 4322;

/// A temporary folder, or `None` if the tests do not run as root.
struct World(Option<tempfile::TempDir>);

impl World {
    fn new() -> Self {
        let is_root = rustix::process::geteuid().is_root();
        if !is_root {
            dfnode_testkit::skip::skip_unless_ci("needs root");
        }
        Self(is_root.then(|| tempfile::tempdir().unwrap()))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.as_ref().unwrap().path().join(name)
    }

    fn folder(&self, name: &str, mode: u32, owner: u32) {
        let path = self.path(name);
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        lchown(path, Some(owner), None).unwrap();
    }

    fn file(&self, name: &str, owner: u32) {
        fs::write(self.path(name), "").unwrap();
        lchown(self.path(name), Some(owner), None).unwrap();
    }

    fn link(&self, name: &str, target: impl AsRef<Path>, owner: u32) {
        symlink(target, self.path(name)).unwrap();
        lchown(self.path(name), Some(owner), None).unwrap();
    }

    fn trusts(&self, name: &str) -> bool {
        match open(&self.path(name)) {
            Ok(_) => true,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => false,
            Err(error) => panic!("{name}: {error}"),
        }
    }
}

#[test]
fn foreign_files_in_shared_folders_are_untrusted() {
    let world = World::new();
    if world.0.is_none() {
        return;
    }
    for (name, mode) in [("sticky", 0o1777), ("open", 0o777), ("team", 0o775)] {
        world.folder(name, mode, 0);
        world.folder(&format!("{name}/alice"), 0o755, ALICE);
        world.file(&format!("{name}/alice/key"), 0);
        world.file(&format!("{name}/key"), ALICE);
        world.file(&format!("{name}/own"), 0);
        assert!(!world.trusts(&format!("{name}/alice/key")), "{name}");
        assert!(!world.trusts(&format!("{name}/key")), "{name}");
        assert!(world.trusts(&format!("{name}/own")), "{name}");
    }
}

#[test]
fn a_folder_given_to_a_user_is_trusted() {
    let world = World::new();
    if world.0.is_none() {
        return;
    }
    world.folder("home", 0o755, 0);
    world.folder("home/alice", 0o777, ALICE);
    world.folder("home/alice/data", 0o755, ALICE);
    world.file("home/alice/data/key", ALICE);
    world.file("home/alice/data/gift", BOB);
    world.file("home/alice/trap", BOB);
    assert!(world.trusts("home/alice/data/key"));
    assert!(world.trusts("home/alice/data/gift"));
    assert!(!world.trusts("home/alice/trap"));
}

#[test]
fn a_symlink_is_checked_by_its_owner() {
    let world = World::new();
    if world.0.is_none() {
        return;
    }
    // This is how Kubernetes mounts a secret.
    world.folder("secret", 0o1777, 0);
    world.folder("secret/..2024", 0o755, 0);
    world.file("secret/..2024/key", 0);
    world.link("secret/..data", "..2024", 0);
    world.link("secret/key", "..data/key", 0);
    assert!(world.trusts("secret/key"));
    world.link("secret/trap", world.path("secret/key"), ALICE);
    assert!(!world.trusts("secret/trap"));
    world.link("secret/around", "../secret/./..data/../key", 0);
    assert!(world.trusts("secret/around"));
    world.link("secret/loop", "loop", 0);
    let error = check(&world.path("secret/loop")).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::LOOP.raw_os_error()));
}

#[test]
fn a_refusal_names_owner_and_remedy() {
    let world = World::new();
    if world.0.is_none() {
        return;
    }
    world.folder("scratch", 0o1777, 0);
    world.folder("scratch/data", 0o755, ALICE);
    let error = check(&world.path("scratch/data/key")).unwrap_err();
    let text = error.to_string();
    let path = world.path("scratch/data").display().to_string();
    assert!(
        text.contains(&format!("{path} belongs to user {ALICE}")),
        "{text}"
    );
    assert!(text.contains(&format!("chown -h 0 {path}")), "{text}");
    assert_eq!(fs::read_dir(world.path("scratch")).unwrap().count(), 1);
    lchown(world.path("scratch/data"), Some(0), None).unwrap();
    world.file("scratch/data/key", ALICE);
    assert!(world.trusts("scratch/data/key"));
}

#[test]
fn an_open_pipe_is_read() {
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(b"key").unwrap();
    drop(writer);
    let mut text = String::new();
    let path = format!("/dev/fd/{}", reader.as_raw_fd());
    open(Path::new(&path))
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    assert_eq!(text, "key");
}

#[test]
fn a_missing_path_is_not_found() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["missing", "missing/further"] {
        let error = check(&folder.path().join(name)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
