use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::Selection;

/// A folder to share, the parts that it has given, and a place to receive it.
struct Scene {
    folder: tempfile::TempDir,
    parts: BTreeMap<[u8; 32], Arc<fs::File>>,
}

impl Scene {
    fn new() -> Self {
        let scene = Self {
            folder: tempfile::tempdir().unwrap(),
            parts: BTreeMap::new(),
        };
        fs::create_dir_all(scene.path("in/sub/empty")).unwrap();
        for (path, text) in [("a", "first file"), ("sub/b", "second"), ("z", "")] {
            fs::write(scene.path("in").join(path), text).unwrap();
        }
        scene
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    fn share(&mut self, previous: Option<&List>) -> io::Result<List> {
        let mut tree = Tree::scan(&self.path("in"), false, &Selection::default())?;
        for group in tree.divide(previous)? {
            let part = if let PartSource::Kept(part) = group.source {
                part
            } else {
                let path = self.path(&self.parts.len().to_string());
                tree.pack(&group, &fs::File::create(&path)?)?;
                let bytes = fs::read(&path)?;
                let (digest, length) = (blake3::hash(&bytes).into(), bytes.len() as u64);
                self.parts.insert(digest, Arc::new(fs::File::open(path)?));
                FileOrPack { digest, length }
            };
            tree.assign(&group, part);
        }
        List::parse(&tree.finish()?.1).map_err(io::Error::other)
    }

    /// Returns the paths that had to be written.
    fn receive(&self, list: &List) -> io::Result<Vec<String>> {
        let (written, kept) = self.replace(list)?;
        assert!(kept.is_empty());
        Ok(written)
    }

    /// Also returns where the user's files are kept. Each pack arrives backwards, after a false start.
    fn replace(&self, list: &List) -> io::Result<(Vec<String>, Vec<PathBuf>)> {
        let mut target = OutputFolder::open(&self.path("out"))?.ok_or(io::ErrorKind::WouldBlock)?;
        assert!(OutputFolder::open(&self.path("out"))?.is_none());
        let missing = target.begin(list)?;
        for (index, part) in list.parts.iter().enumerate() {
            let files: Vec<_> = missing
                .iter()
                .copied()
                .filter(|it| it.part == index)
                .collect();
            let mut unpacker = target.unpacker(list, &files);
            for _ in 0..2 {
                unpacker.start(Arc::clone(&self.parts[&part.digest]));
                let runs: Vec<_> = (1..part.length).rev().map(|at| at..at + 1).collect();
                unpacker.advance(&runs)?;
            }
            unpacker.finish(part.length)?;
        }
        let written = missing.iter().map(|it| it.path.clone()).collect();
        Ok((written, target.switch(list)?))
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }
}

#[test]
fn a_folder_arrives_with_modes_and_links() {
    let mut scene = Scene::new();
    fs::set_permissions(scene.path("in/a"), fs::Permissions::from_mode(0o4700)).unwrap();
    symlink("../a", scene.path("in/sub/up")).unwrap();
    let list = scene.share(None).unwrap();
    assert_eq!(scene.receive(&list).unwrap(), ["a", "z", "sub/b"]);
    let texts = ["out/sub/up", "out/sub/b", "out/z"].map(|path| scene.read(path));
    assert_eq!(texts, ["first file", "second", ""]);
    assert_eq!(fs::metadata(scene.path("out/a")).unwrap().mode(), 0o100_700);
    assert!(scene.path("out/sub/empty").is_dir());
    assert!(
        OutputFolder::open(&scene.path("out"))
            .unwrap()
            .unwrap()
            .holds(&list)
    );
}

#[test]
fn replaced_folders_keep_their_mode_and_owner() {
    let mut scene = Scene::new();
    let close = |path: PathBuf, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    let state = |path: PathBuf| {
        let found = fs::metadata(path).unwrap();
        (found.mode() & 0o7777, found.uid(), found.gid())
    };
    fs::create_dir(scene.path("out")).unwrap();
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(scene.path("out"), Some(4321), Some(4322)).unwrap();
    } else {
        // All files then have the same owner, so only the checks of modes can fail.
        dfnode_testkit::skip::skip_unless_ci("needs root");
    }
    close(scene.path("out"), 0o2750).unwrap();
    let top = state(scene.path("out"));
    let first = scene.share(None).unwrap();
    scene.receive(&first).unwrap();
    assert_eq!(state(scene.path("out")), top);
    assert_eq!(state(scene.path("out/sub/b")).2, top.2);

    fs::remove_file(scene.path("in/z")).unwrap();
    let second = scene.share(Some(&first)).unwrap();
    let mut target = OutputFolder::open(&scene.path("out")).unwrap().unwrap();
    assert!(target.begin(&second).unwrap().is_empty());
    assert_eq!(state(scene.path(".out.dfnode")).0 & 0o077, 0);
    close(scene.path("out/sub"), 0o710).unwrap();
    target.switch(&second).unwrap();
    assert_eq!(state(scene.path("out")), top);
    assert_eq!(state(scene.path("out/sub")).0, 0o710);
}

#[test]
fn a_folder_that_the_sharer_closes_is_closed_for_receivers() {
    let (mut scene, mut previous) = (Scene::new(), None);
    for (mode, expected) in [(0o755, None), (0o700, Some(0o700)), (0o755, Some(0o700))] {
        fs::set_permissions(scene.path("in/sub"), fs::Permissions::from_mode(mode)).unwrap();
        let list = scene.share(previous.as_ref()).unwrap();
        scene.receive(&list).unwrap();
        let found = fs::metadata(scene.path("out/sub")).unwrap().mode() & 0o777;
        assert!(expected.is_none_or(|it| it == found), "{found:o}");
        previous = Some(list);
    }
}

#[test]
fn a_version_costs_only_its_changed_files() {
    let mut scene = Scene::new();
    let first = scene.share(None).unwrap();
    scene.receive(&first).unwrap();
    assert_eq!(scene.share(Some(&first)).unwrap(), first);
    fs::write(scene.path("in/sub/b"), "change").unwrap();
    fs::remove_file(scene.path("in/z")).unwrap();
    let second = scene.share(Some(&first)).unwrap();
    assert_eq!(
        (second.parts[0], second.parts[1].length),
        (first.parts[0], 6)
    );
    assert_eq!(scene.receive(&second).unwrap(), ["sub/b"]);
    assert_eq!(
        [scene.read("out/a"), scene.read("out/sub/b")],
        ["first file", "change"]
    );
    assert!(!scene.path("out/z").exists());

    fs::write(scene.path("in/a"), "other text").unwrap();
    let third = scene.share(Some(&second)).unwrap();
    assert_eq!(third.bases(&second), [Some(first.parts[0].digest), None]);
}

#[test]
fn renamed_parts_pair_up_by_length_and_order() {
    let mut empty = Scene::new().share(None).unwrap();
    empty.files.clear();
    let list = |parts: [(u8, u64); 4]| List {
        parts: parts
            .map(|(id, length)| FileOrPack {
                digest: [id; 32],
                length,
            })
            .into(),
        ..empty.clone()
    };
    let old = list([(1, 9_500_000), (2, 9_000_000), (3, 9_000_008), (4, 1000)]);
    let new = list([
        (5, 4_000_000),
        (6, 9_000_008),
        (7, 9_000_016),
        (8, 9_600_000),
    ]);
    let expected = [None, Some([2; 32]), Some([3; 32]), Some([1; 32])];
    assert_eq!(new.bases(&old), expected);
}

#[test]
fn a_folder_of_the_user_is_refused() {
    let mut scene = Scene::new();
    let list = scene.share(None).unwrap();
    scene.write("out/a", "my own");
    let error = scene.receive(&list).unwrap_err().to_string();
    assert!(error.contains("out is not empty"), "{error}");
    assert_eq!(scene.read("out/a"), "my own");
}

#[test]
fn added_files_move_into_the_next_version() {
    let mut scene = Scene::new();
    let first = scene.share(None).unwrap();
    scene.receive(&first).unwrap();
    let added = ["out/log", "out/sub/__pycache__/b.pyc", "out/later/mine"];
    for path in added {
        scene.write(path, path);
    }
    assert!(
        OutputFolder::open(&scene.path("out"))
            .unwrap()
            .unwrap()
            .holds(&first)
    );
    let before = fs::metadata(scene.path("out/sub/b")).unwrap().mtime();
    scene.write("in/sub/b", "change");
    scene.write("in/later/theirs", "new");
    let second = scene.share(Some(&first)).unwrap();
    scene.receive(&second).unwrap();
    assert_eq!(added.map(|it| scene.read(it)), added);
    assert_eq!(scene.read("out/sub/b"), "change");
    assert_ne!(
        fs::metadata(scene.path("out/sub/b")).unwrap().mtime(),
        before
    );
}

#[test]
fn files_without_a_place_are_kept_beside() {
    let mut scene = Scene::new();
    let first = scene.share(None).unwrap();
    scene.receive(&first).unwrap();
    let own = ["sub/b", "taken", "sub/empty/mine", "link/mine"];
    for path in own {
        scene.write(&format!("out/{path}"), "my own");
    }
    scene.write("in/taken", "theirs");
    fs::remove_dir(scene.path("in/sub/empty")).unwrap();
    symlink("sub", scene.path("in/link")).unwrap();
    let second = scene.share(Some(&first)).unwrap();
    let (_, kept) = scene.replace(&second).unwrap();
    for path in own {
        assert_eq!(fs::read(kept[0].join(path)).unwrap(), b"my own");
    }
    assert_eq!(
        ["out/sub/b", "out/taken"].map(|it| scene.read(it)),
        ["second", "theirs"]
    );
}

#[test]
fn without_stamps_the_bytes_decide() {
    let mut scene = Scene::new();
    let first = scene.share(None).unwrap();
    scene.receive(&first).unwrap();
    scene.write("out/sub/b", "my own");
    for path in ["out/a", "out/sub/b", "out/z"] {
        let file = fs::File::open(scene.path(path)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    scene.write("in/z", "new");
    let second = scene.share(Some(&first)).unwrap();
    let (written, kept) = scene.replace(&second).unwrap();
    assert_eq!(written, ["z", "sub/b"]);
    assert_eq!(
        ["a", "z", "sub/b"].map(|it| kept[0].join(it).exists()),
        [false, false, true]
    );
}

#[test]
fn names_need_not_be_utf_8() {
    let mut scene = Scene::new();
    assert_eq!(scene.share(None).unwrap().format, 1);
    let names: [&[u8]; 4] = [b"\xe9", b"\xe8", "\u{e9}".as_bytes(), &[0xff; 255]];
    let [from, to] = ["in", "out"].map(|it| scene.path(it).join(OsStr::from_bytes(b"d\xfc")));
    fs::create_dir(&from).unwrap();
    for name in names {
        fs::write(from.join(OsStr::from_bytes(name)), name).unwrap();
    }
    symlink(OsStr::from_bytes(names[0]), from.join("link")).unwrap();
    let list = scene.share(None).unwrap();
    scene.receive(&list).unwrap();
    assert!(scene.receive(&list).unwrap().is_empty());
    for name in names {
        assert_eq!(fs::read(to.join(OsStr::from_bytes(name))).unwrap(), name);
    }
    assert_eq!(fs::read(to.join("link")).unwrap(), names[0]);
    for other_spelling in ["%2e%2e", "a%2fb", "%c3%a9", "%E9", "a%00", "..%", "a%e"] {
        let mut list = list.clone();
        list.files[0].path = other_spelling.replace('%', "\0");
        assert!(List::parse(&list.encode()).is_err(), "{other_spelling}");
    }
}

#[test]
fn a_death_after_the_exchange_is_repaired() {
    let mut scene = Scene::new();
    let first = scene.share(None).unwrap();
    fs::write(scene.path("in/a"), "other").unwrap();
    let second = scene.share(None).unwrap();
    scene.receive(&second).unwrap();
    fs::write(scene.path(".out.dfnode/next"), second.encode()).unwrap();
    fs::write(scene.path(".out.dfnode/list"), first.encode()).unwrap();
    let target = OutputFolder::open(&scene.path("out")).unwrap().unwrap();
    assert!(target.holds(&second));
}

#[test]
fn files_written_during_the_exchange_are_kept() {
    for replaced in [".out.dfnode/draft", ".out.dfnode/old"] {
        let mut scene = Scene::new();
        let first = scene.share(None).unwrap();
        scene.receive(&first).unwrap();
        fs::rename(scene.path("out"), scene.path("first")).unwrap();
        fs::write(scene.path("in/a"), "other").unwrap();
        let second = scene.share(None).unwrap();
        scene.receive(&second).unwrap();
        for own in ["first/sub/b", "first/mine"] {
            fs::write(scene.path(own), "my own").unwrap();
        }
        fs::rename(scene.path("first"), scene.path(replaced)).unwrap();
        fs::write(scene.path(".out.dfnode/next"), second.encode()).unwrap();
        fs::write(scene.path(".out.dfnode/list"), first.encode()).unwrap();
        let target = OutputFolder::open(&scene.path("out")).unwrap().unwrap();
        assert!(target.holds(&second));
        let is_kept =
            ["sub/b", "mine", "a", "sub/empty"].map(|it| target.kept()[0].join(it).exists());
        assert_eq!(is_kept, [true, false, false, false]);
        assert_eq!(scene.read("out/mine"), "my own");
    }
}

#[test]
fn a_file_written_during_the_download_stays() {
    let mut scene = Scene::new();
    let list = scene.share(None).unwrap();
    scene.receive(&list).unwrap();
    let mut target = OutputFolder::open(&scene.path("out")).unwrap().unwrap();
    assert!(target.begin(&list).unwrap().is_empty());
    fs::write(scene.path("out/a"), "my own").unwrap();
    assert!(target.switch(&list).is_err());
    assert_eq!(scene.read("out/a"), "my own");
    assert!(!scene.path(".out.dfnode/draft").exists());
}

#[test]
fn a_replaced_hidden_folder_is_not_followed() {
    let mut scene = Scene::new();
    let list = scene.share(None).unwrap();
    let mut target = OutputFolder::open(&scene.path("out")).unwrap().unwrap();
    fs::create_dir_all(scene.path("other/draft")).unwrap();
    fs::rename(scene.path(".out.dfnode"), scene.path("moved")).unwrap();
    symlink("other", scene.path(".out.dfnode")).unwrap();
    target.begin(&list).unwrap();
    drop(target);
    assert_eq!(fs::read_dir(scene.path("other/draft")).unwrap().count(), 0);
}

#[test]
fn a_link_out_is_followed_only_on_request() {
    let mut scene = Scene::new();
    fs::write(scene.path("secret"), "x").unwrap();
    symlink("../secret", scene.path("in/out")).unwrap();
    assert!(
        scene
            .share(None)
            .unwrap_err()
            .to_string()
            .contains("--follow-links")
    );
    let mut tree = Tree::scan(&scene.path("in"), true, &Selection::default()).unwrap();
    let (groups, pack) = (tree.divide(None).unwrap(), scene.path("pack"));
    tree.pack(&groups[0], &fs::File::create(&pack).unwrap())
        .unwrap();
    assert_eq!(scene.read("pack"), "first filexsecond");
}

#[test]
fn a_list_that_could_leave_is_refused() {
    let parse = |files: &[(&str, u32, u64)], links: &[(&str, &str)]| {
        let file = |(path, mode, offset): &_| json!({"path": path, "mode": mode, "part": 0, "offset": offset, "length": 1, "hash": ""});
        let list = json!({
            "format": 1,
            "parts": [{"digest": "0".repeat(64), "length": 1}],
            "folders": [{"path": "d", "mode": 0o755}],
            "files": files.iter().map(file).collect::<Vec<_>>(),
            "links": links.iter().map(|(path, to)| json!({"path": path, "target": to})).collect::<Vec<_>>(),
        });
        List::parse(list.to_string().as_bytes())
    };
    parse(&[("d/a", 0o644, 0)], &[("d/l", "./../d/a"), ("here", ".")]).unwrap();
    for path in [
        "/a",
        "../a",
        "d/../../a",
        "d/..",
        "",
        "d",
        "d//a",
        "x/a",
        "l/a",
        "l",
        "a\0",
    ] {
        assert!(parse(&[(path, 0, 0)], &[("l", "d")]).is_err(), "{path}");
    }
    for target in ["/etc", "../..", "../here/..", "a/../../..", ""] {
        assert!(
            parse(&[], &[("here", "."), ("d/l", target)]).is_err(),
            "{target}"
        );
    }
    for (mode, offset) in [(0o4755, 0), (0, 1), (0, u64::MAX)] {
        assert!(parse(&[("a", mode, offset)], &[]).is_err());
    }
}
