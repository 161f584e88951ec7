//! Content that arrives through a pipe.

use super::*;

/// Returns a `Started` event whose data comes through a pipe, and the pipe's write end.
fn piped(version: u8, length: Option<u64>) -> (Started, io::PipeWriter) {
    let (reader, writer) = io::pipe().unwrap();
    let started = Started {
        id: String::new(),
        task: TaskId::from_bytes([0; 32]),
        version: VersionId::from_bytes([version; 32]),
        length,
        file: CacheFile(Arc::new(File::from(std::os::fd::OwnedFd::from(reader)))),
    };
    (started, writer)
}

#[test]
fn a_file_is_written_from_a_pipe() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    let (started, mut pipe) = piped(1, None);
    output.start(&started).unwrap();
    pipe.write_all(&CONTENT[..6]).unwrap();
    output.advance(&progress(0..4, 4)).unwrap();
    pipe.write_all(&CONTENT[6..]).unwrap();
    output.finish(&summary(10)).unwrap();
    assert_eq!(fs::read(path).unwrap(), CONTENT);
}

#[test]
fn a_piped_range_starts_at_its_first_byte() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let range = Some((3, Some(7)));
    let mut output = Output::open(&path, range, CancellationToken::new()).unwrap();
    let (started, mut pipe) = piped(1, Some(10));
    output.start(&started).unwrap();
    pipe.write_all(&CONTENT[3..8]).unwrap();
    output.advance(&progress(3..8, 8)).unwrap();
    output.finish(&summary(5)).unwrap();
    assert_eq!(fs::read(path).unwrap(), b"34567");
}

#[test]
fn a_pipe_that_ends_early_makes_no_file() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    let (started, mut pipe) = piped(1, Some(10));
    output.start(&started).unwrap();
    pipe.write_all(&CONTENT[..6]).unwrap();
    drop(pipe);
    output.advance(&progress(0..10, 10)).unwrap();
    assert!(output.finish(&summary(10)).is_err());
    drop(output);
    assert!(names(&folder).is_empty());
}

#[test]
fn an_old_file_outlives_a_truncated_pipe() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("out");
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let mut output = Output::open(&path, None, CancellationToken::new()).unwrap();
    let (started, mut pipe) = piped(1, Some(10));
    output.stamp = Some(Stamp {
        url: started.task,
        version: started.version,
    });
    pipe.write_all(&CONTENT[..6]).unwrap();
    drop(pipe);
    let outcome = output
        .start(&started)
        .and_then(|()| output.finish(&summary(10)));
    assert!(outcome.is_err());
    drop(output);
    assert_eq!(fs::read(&path).unwrap(), b"old");
}

#[test]
fn a_stream_resumes_from_a_matching_pipe() {
    let folder = TempDir::new().unwrap();
    let (mut output, mut reader) = pipe(&folder);
    output.start(&started(&folder, CONTENT, 1)).unwrap();
    output.advance(&progress(0..0, 4)).unwrap();
    output.restart();
    let (started, mut pipe) = piped(1, Some(10));
    output.start(&started).unwrap();
    pipe.write_all(CONTENT).unwrap();
    output.advance(&progress(0..3, 3)).unwrap();
    output.finish(&summary(10)).unwrap();
    drop(output);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, CONTENT);
}

#[test]
fn a_stream_rejects_a_pipe_with_different_bytes() {
    let folder = TempDir::new().unwrap();
    let (mut output, mut reader) = pipe(&folder);
    output.start(&started(&folder, b"01x3456789", 1)).unwrap();
    output.advance(&progress(0..0, 4)).unwrap();
    output.restart();
    let (started, mut pipe) = piped(1, Some(10));
    output.start(&started).unwrap();
    pipe.write_all(CONTENT).unwrap();
    let outcome = output
        .advance(&progress(0..3, 3))
        .and_then(|()| output.finish(&summary(10)));
    assert!(matches!(outcome, Err(OutputError::Changed)));
    drop(output);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, b"01x3");
}
