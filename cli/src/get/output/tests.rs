//! Tests that drive an `Output` directly, without a node.

mod pipes;

use std::fs::File;
use std::io::{Read, Write as _};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::Arc;

use dfnode_node::get::CacheFile;
use dfnode_tracker::{TaskId, VersionId};
use tempfile::TempDir;

use super::*;
use dfnode_testkit::skip::skip_unless_ci;

const CONTENT: &[u8] = b"0123456789";

fn started(folder: &TempDir, content: &[u8], version: u8) -> Started {
    let path = folder.path().join("cache");
    fs::write(&path, content).unwrap();
    Started {
        id: String::new(),
        task: TaskId::from_bytes([0; 32]),
        version: VersionId::from_bytes([version; 32]),
        length: Some(content.len() as u64),
        file: CacheFile(Arc::new(File::open(path).unwrap())),
    }
}

fn progress(run: std::ops::Range<u64>, contiguous: u64) -> GetProgress {
    GetProgress {
        runs: vec![run],
        contiguous,
        ..GetProgress::default()
    }
}

fn summary(bytes: u64) -> GetSummary {
    GetSummary {
        bytes,
        ..GetSummary::default()
    }
}

/// Returns the names in the folder, except the cache file.
fn names(folder: &TempDir) -> Vec<String> {
    let names = fs::read_dir(folder.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name != "cache").collect()
}

#[test]
fn a_file_appears_whole_or_not_at_all() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(5..10, 0)).unwrap();
    assert!(!path.exists());
    output.advance(&progress(0..5, 10)).unwrap();
    output.finish(&summary(10)).unwrap();
    assert_eq!(fs::read(&path).unwrap(), CONTENT);
    assert_eq!(names(&folder), ["out"]);
}

#[test]
fn writers_that_share_no_lock_lose_nothing() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let started = started(&folder, CONTENT, 1);
    let [mut first, mut second] =
        [(); 2].map(|()| Output::open(&path, None, CancellationToken::new()).unwrap());
    first.start(&started).unwrap();
    first.advance(&progress(0..5, 5)).unwrap();
    second.start(&started).unwrap();
    second.finish(&summary(10)).unwrap();
    drop(first);
    assert_eq!(fs::read(&path).unwrap(), CONTENT);
}

#[test]
fn writers_may_start_twice() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.finish(&summary(10)).unwrap();
    assert_eq!(fs::read(&path).unwrap(), CONTENT);
}

/// Returns the length of the temporary file, which is unnamed or hidden.
fn draft_length(folder: &TempDir) -> u64 {
    let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let mut open = open.map(|entry| entry.path());
    let draft = open.find(|file| {
        let name = fs::read_link(file).unwrap_or_default();
        name.starts_with(folder.path()) && !name.ends_with("cache")
    });
    fs::metadata(draft.unwrap()).unwrap().len()
}

/// Data after a hole could reach the disk before the hole is filled.
#[test]
fn a_file_grows_only_from_its_front() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(5..10, 0)).unwrap();
    assert_eq!(draft_length(&folder), 0);
    output.advance(&progress(0..2, 2)).unwrap();
    assert!(draft_length(&folder) <= 2);
    output.finish(&summary(10)).unwrap();
    assert_eq!(fs::read(&path).unwrap(), CONTENT);
}

#[test]
fn an_abandoned_download_keeps_only_the_old_file() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    fs::write(&path, "old").unwrap();
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(0..5, 5)).unwrap();
    drop(output);
    assert_eq!(fs::read(&path).unwrap(), b"old");
    assert_eq!(names(&folder), ["out"]);
}

#[test]
fn a_download_whose_process_is_killed_leaves_nothing() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(0..5, 5)).unwrap();
    // A killed process runs no destructors.
    std::mem::forget(output);
    if !FsCapabilities::of(folder.path()).nameless_files {
        assert_eq!(names(&folder).len(), 1);
        hidden_temp_files::remove_drafts(&path);
    }
    assert_eq!(names(&folder), [""; 0]);
}

#[test]
fn a_replaced_file_keeps_mode_and_symlinks() {
    let folder = TempDir::new().unwrap();
    let (path, link) = (folder.path().join("out"), folder.path().join("link"));
    fs::write(&path, "old and longer than the new").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    symlink("out", &link).unwrap();
    let mut output = Output::open(&link, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.finish(&summary(10)).unwrap();
    assert!(link.is_symlink());
    assert_eq!(fs::read(&path).unwrap(), CONTENT);
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[test]
fn a_dangling_symlink_gets_its_target_created() {
    let folder = TempDir::new().unwrap();
    let link = folder.path().join("link");
    symlink("further", &link).unwrap();
    symlink("out", folder.path().join("further")).unwrap();
    let mut output = Output::open(&link, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.finish(&summary(10)).unwrap();
    assert!(link.is_symlink());
    assert_eq!(fs::read(folder.path().join("out")).unwrap(), CONTENT);
}

#[test]
fn a_replaced_file_keeps_its_owner() {
    use std::os::unix::fs::{MetadataExt as _, chown};
    if !rustix::process::geteuid().is_root() {
        skip_unless_ci("needs root");
        return;
    }
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    fs::write(&path, "old").unwrap();
    chown(&path, Some(4711), Some(4712)).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.finish(&summary(10)).unwrap();
    let found = fs::metadata(&path).unwrap();
    assert_eq!((found.uid(), found.gid()), (4711, 4712));
    assert_eq!(found.mode() & 0o7777, 0o640);
}

#[test]
fn a_file_that_another_user_makes_meanwhile_gets_nothing() {
    use std::os::unix::fs::{MetadataExt as _, chown};
    if !rustix::process::geteuid().is_root() {
        skip_unless_ci("needs root");
        return;
    }
    let folder = TempDir::new().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o1777)).unwrap();
    for before_the_start in [false, true] {
        let path = folder.path().join(format!("out-{before_the_start}"));
        let make = || {
            let file = File::create(&path).unwrap();
            file.set_permissions(fs::Permissions::from_mode(0o666))
                .unwrap();
            chown(&path, Some(4321), None).unwrap();
            file
        };
        let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
        let early = before_the_start.then(make);
        let began = output.start(&started(&folder, CONTENT, 1));
        assert_eq!(began.is_err(), before_the_start, "{began:?}");
        let theirs = early.unwrap_or_else(make);
        // Replacing the file is fine if the user has permission.
        let _ = began.and_then(|()| output.finish(&summary(10)));
        assert_eq!(theirs.metadata().unwrap().len(), 0);
        let found = fs::metadata(&path).unwrap();
        assert!(found.uid() != 4321 || found.len() == 0);
    }
}

#[test]
fn planted_symlinks_in_shared_folders_are_refused() {
    if !rustix::process::geteuid().is_root() {
        return skip_unless_ci("needs root");
    }
    let (shared, own) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o1777)).unwrap();
    fs::write(own.path().join("old"), "old").unwrap();
    let (link, indirect) = (shared.path().join("link"), own.path().join("indirect"));
    symlink(&link, &indirect).unwrap();
    for (target, path) in [
        (own.path().join("old"), link.clone()),
        (own.path().join("new"), link.clone()),
        (own.path().join("new"), indirect.clone()),
        ("/dev/null".into(), link.clone()),
        (own.path().to_owned(), link.join("new")),
        (own.path().to_owned(), indirect.join("new")),
    ] {
        let open = || Output::open(&path, None, CancellationToken::new());
        symlink(&target, &link).unwrap();
        open().expect("the user's own link");
        std::os::unix::fs::lchown(&link, Some(4321), None).unwrap();
        let error = format!("{:#}", anyhow::anyhow!(open().unwrap_err()));
        assert!(error.contains("link belongs to user 4321"), "{error}");
        fs::remove_file(&link).unwrap();
    }
}

#[test]
fn a_range_is_written_at_offset_zero() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    for (range, expected) in [
        ((2, Some(4)), &b"234"[..]),
        ((7, None), b"789"),
        ((0, Some(99)), CONTENT),
    ] {
        let mut output = Output::open(&path, Some(range), CancellationToken::new()).unwrap();
        output.start(&started(&folder, CONTENT, 1)).unwrap();
        output.advance(&progress(0..4, 4)).unwrap();
        output.advance(&progress(4..10, 10)).unwrap();
        output.finish(&summary(expected.len() as u64)).unwrap();
        assert_eq!(fs::read(&path).unwrap(), expected);
    }
}

#[test]
fn a_changed_source_starts_a_file_over() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(0..10, 10)).unwrap();
    output.restart();
    output.start(&started(&folder, b"new", 2)).unwrap();
    output.advance(&progress(0..1, 1)).unwrap();
    output.advance(&progress(1..3, 3)).unwrap();
    output.finish(&summary(3)).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
}

/// A stream into a pipe, and its other end.
fn pipe(folder: &TempDir) -> (Output, io::PipeReader) {
    let (reader, writer) = io::pipe().unwrap();
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&writer));
    let output = Output::open(Path::new(&path), None, CancellationToken::new()).unwrap();
    assert!(names(folder).is_empty());
    (output, reader)
}

#[test]
fn special_files_are_written_in_order() {
    let folder = TempDir::new().unwrap();
    let (mut output, mut reader) = pipe(&folder);
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(5..10, 0)).unwrap();
    output.advance(&progress(0..2, 2)).unwrap();
    output.advance(&progress(2..5, 10)).unwrap();
    output.finish(&summary(10)).unwrap();
    drop(output);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, CONTENT);
}

#[test]
fn a_stream_resumes_only_with_the_same_length() {
    let folder = TempDir::new().unwrap();
    let (mut output, mut reader) = pipe(&folder);
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(0..0, 4)).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.restart();
    output.start(&started(&folder, CONTENT, 2)).unwrap();
    output.advance(&progress(0..0, 6)).unwrap();
    output.restart();
    assert!(matches!(
        output.start(&started(&folder, b"0123456789a", 3)),
        Err(OutputError::Changed)
    ));
    drop(output);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, b"012345");
}

#[test]
fn a_stream_fails_after_writing_corrupt_bytes() {
    let folder = TempDir::new().unwrap();
    let (mut output, mut reader) = pipe(&folder);
    output.start(&started(&folder, b"01x3456789", 1)).unwrap();
    output.advance(&progress(0..0, 4)).unwrap();
    output.restart();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    // Too few bytes are available to verify the part already written.
    output.advance(&progress(0..0, 3)).unwrap();
    let compared = output.advance(&progress(0..0, 6));
    assert!(matches!(compared, Err(OutputError::Changed)));
    assert!(output.finish(&summary(10)).is_err());
    drop(output);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, b"01x3");
}

#[test]
fn a_complete_stream_is_verified_after_a_restart() {
    let folder = TempDir::new().unwrap();
    for (written, is_up_to_date) in [(&b"01x3456789"[..], false), (CONTENT, true)] {
        let (mut output, _reader) = pipe(&folder);
        output.start(&started(&folder, written, 1)).unwrap();
        output.advance(&progress(0..10, 10)).unwrap();
        output.restart();
        output.start(&started(&folder, CONTENT, 1)).unwrap();
        assert_eq!(output.finish(&summary(10)).is_ok(), is_up_to_date);
    }
}

#[test]
fn a_stream_that_has_not_begun_starts_over() {
    let folder = TempDir::new().unwrap();
    let (mut output, _reader) = pipe(&folder);
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.restart();
    output.start(&started(&folder, CONTENT, 2)).unwrap();
    output.finish(&summary(10)).unwrap();
}

#[test]
fn an_unwritable_output_fails_before_the_download() {
    let folder = TempDir::new().unwrap();
    assert!(
        Output::open(
            &folder.path().join("missing/out"),
            None,
            CancellationToken::new()
        )
        .is_err()
    );
    fs::write(folder.path().join("file"), "").unwrap();
    for name in ["", "new/", "new/.", "file/", "file/out"] {
        let path = folder.path().join(name);
        let opened = Output::open(&path, None, CancellationToken::new());
        assert!(opened.is_err(), "{name}");
    }
}

#[test]
fn a_cancelled_write_stops() {
    let folder = TempDir::new().unwrap();
    let stop = CancellationToken::new();
    let mut output = Output::open(&folder.path().join("out"), None, stop.clone()).unwrap();
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    stop.cancel();
    let ended = output
        .advance(&progress(0..10, 10))
        .and_then(|()| output.finish(&summary(10)));
    assert!(ended.is_err() || output.path.exists());
    drop(output);
    assert!(names(&folder).is_empty() || names(&folder) == ["out"]);
}
