//! Streams against scripted events.

use std::io::Write as _;

use dfnode_tracker::TaskId;

use super::*;
use crate::get::{CacheFile, DownloadSender, GetSummary};

fn started(bytes: &[u8], version: u8) -> GetEvent {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    GetEvent::Started(Started {
        id: "1".to_owned(),
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([version; 32]),
        length: Some(bytes.len() as u64),
        file: CacheFile(Arc::new(file)),
    })
}

fn progress(contiguous: u64) -> GetEvent {
    GetEvent::Progress(GetProgress {
        done_bytes: contiguous,
        contiguous,
        ..GetProgress::default()
    })
}

fn stream(range: Option<(u64, Option<u64>)>) -> (DownloadSender, ByteStream) {
    let (sender, download) = Download::channel();
    (
        sender,
        ByteStream::new(download, range, Duration::from_secs(5)),
    )
}

#[tokio::test]
async fn bytes_arrive_in_order_once_available() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"0123456789", 1)).unwrap();
    assert_eq!(stream.started().await.unwrap(), Some(10));
    sender.send(progress(4)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "0123");
    sender.send(GetEvent::Restarted).unwrap();
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(10)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "456789");
    assert_eq!(stream.next().await.unwrap(), None);
}

#[tokio::test]
async fn a_pipe_continues_only_the_delivered_bytes() {
    for (piped, is_same) in [(b"0123456789", true), (b"0x23456789", false)] {
        let (sender, mut stream) = stream(None);
        sender.send(started(b"0123456789", 1)).unwrap();
        sender.send(progress(4)).unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), "0123");
        stream.skip_to(6);
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(piped).unwrap();
        let GetEvent::Started(mut again) = started(piped, 1) else {
            unreachable!()
        };
        again.file = CacheFile(Arc::new(std::os::fd::OwnedFd::from(reader).into()));
        for event in [GetEvent::Restarted, GetEvent::Started(again), progress(10)] {
            sender.send(event).unwrap();
        }
        match stream.next().await {
            Ok(rest) => assert!(is_same && rest.unwrap() == "6789"),
            Err(error) => assert!(!is_same && matches!(error, StreamError::Untrue)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_outlasts_a_slow_restart() {
    let (sender, mut stream) = stream(Some((2, None)));
    stream.follow_equal_versions();
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(4)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "23");
    sender.send(GetEvent::Restarted).unwrap();
    let (rest, ()) = tokio::join!(stream.next(), async {
        tokio::time::sleep(Duration::from_secs(12)).await;
        sender.send(started(b"0123456789", 1)).unwrap();
        sender.send(progress(10)).unwrap();
    });
    assert_eq!(rest.unwrap().unwrap(), "456789");
}

#[tokio::test]
async fn stalled_transfers_only_shorten_a_streams_chunks() {
    let _stalled: Vec<_> = (0..10_000).map(|_| BudgetShare::take()).collect();
    let (sender, mut stream) = stream(None);
    sender.send(started(&vec![0; 100_000], 1)).unwrap();
    sender.send(progress(100_000)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().len(), 16 * 1024);
}

#[tokio::test]
async fn a_range_ends_where_it_was_asked_to() {
    let (sender, mut stream) = stream(Some((3, Some(5))));
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(10)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "345");
    assert_eq!(stream.next().await.unwrap(), None);
}

#[tokio::test]
async fn a_fully_skipped_download_continues_in_background() {
    for told in [10, 11] {
        let (sender, mut stream) = stream(None);
        stream.expect(Some(VersionId::from_bytes([1; 32])), told);
        stream.skip_to(10);
        drop(stream);
        tokio::task::yield_now().await;
        let goes_on = sender.send(started(b"0123456789", 1)).is_ok();
        assert_eq!(goes_on, told == 10, "all {told} were delivered");
    }
}

#[tokio::test]
async fn another_length_of_the_same_version_is_refused() {
    let (sender, mut stream) = stream(None);
    stream.expect(Some(VersionId::from_bytes([1; 32])), 11);
    sender.send(started(b"0123456789", 1)).unwrap();
    let refused = stream.started().await;
    assert!(matches!(refused, Err(StreamError::Changed)), "{refused:?}");
}

#[tokio::test]
async fn bytes_of_two_versions_are_not_mixed() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(4)).unwrap();
    assert!(stream.next().await.unwrap().is_some());
    sender.send(GetEvent::Restarted).unwrap();
    sender.send(started(b"abcdefghij", 2)).unwrap();
    assert!(matches!(stream.next().await, Err(StreamError::Changed)));
}

#[tokio::test]
async fn only_a_version_with_equal_bytes_takes_over() {
    for (next, skipped, rest) in [
        (&b"0123abcdef"[..], 0, Some("abcdef")),
        (b"0123abcdef", 5, None),
        (b"x123456789", 0, None),
        (b"0123456789a", 0, None),
    ] {
        let (sender, mut stream) = stream(None);
        stream.expect(Some(VersionId::from_bytes([1; 32])), 10);
        stream.follow_equal_versions();
        sender.send(started(b"0123456789", 1)).unwrap();
        sender.send(progress(4)).unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), "0123");
        stream.skip_to(skipped);
        sender.send(GetEvent::Restarted).unwrap();
        sender.send(started(next, 2)).unwrap();
        sender.send(progress(10)).unwrap();
        assert_eq!(stream.next().await.ok().flatten(), rest.map(Bytes::from));
    }
}

#[tokio::test]
async fn a_stream_fails_after_delivering_wrong_bytes() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"01x3456789", 1)).unwrap();
    sender.send(progress(4)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "01x3");
    sender.send(GetEvent::Restarted).unwrap();
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(10)).unwrap();
    assert!(matches!(stream.next().await, Err(StreamError::Untrue)));
}

#[tokio::test]
async fn failure_before_comparison_invalidates_delivered_bytes() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(4)).unwrap();
    assert!(stream.next().await.unwrap().is_some());
    sender.send(GetEvent::Restarted).unwrap();
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(3)).unwrap();
    sender.fail(GetError::NoSource);
    assert!(matches!(stream.next().await, Err(StreamError::Untrue)));
}

#[tokio::test]
async fn skipped_bytes_are_not_compared() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"0123456789", 1)).unwrap();
    sender.send(progress(2)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "01");
    stream.skip_to(5);
    sender.send(progress(7)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "56");
    sender.send(GetEvent::Restarted).unwrap();
    sender.send(started(b"01abc56789", 1)).unwrap();
    sender.send(progress(10)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "789");
}

#[tokio::test(start_paused = true)]
async fn a_reader_can_skip_a_gap() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"0123456789", 1)).unwrap();
    let parts = GetProgress {
        done_bytes: 7,
        contiguous: 2,
        runs: vec![0..2, 5..10],
        ..GetProgress::default()
    };
    sender.send(GetEvent::Progress(parts)).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "01");
    assert!(matches!(stream.next().await, Err(StreamError::Stalled(_))));
    stream.skip_to(4);
    assert!(matches!(stream.next().await, Err(StreamError::Stalled(_))));
    stream.skip_to(5);
    assert_eq!(stream.next().await.unwrap().unwrap(), "56789");
    assert_eq!(stream.next().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_stream_times_out() {
    let (_sender, mut stream) = stream(None);
    assert!(matches!(
        stream.started().await,
        Err(StreamError::Stalled(_))
    ));
}

#[tokio::test]
async fn verification_continues_after_the_reader_finishes() {
    let (sender, mut stream) = stream(None);
    sender.send(started(b"01", 1)).unwrap();
    sender.send(progress(2)).unwrap();
    stream.next().await.unwrap();
    drop(stream);
    tokio::task::yield_now().await;
    assert!(!sender.is_gone());
    sender.send(GetEvent::Done(GetSummary::default())).unwrap();
    sender.gone().await;
}
