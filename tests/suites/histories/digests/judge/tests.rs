//! Hand-written histories. Each table shows violations beside the nearest histories that the rules allow.

use super::Allowed::{
    Cancelled, FailedWithLie, FailedWithNode, FailedWithSource, RangeOfOwnLiar, Refused, Right,
};
use super::Violation::{AlteredBytes, FalseSuccess, Hang, Leak, NeedlessFailure};
use super::*;
use crate::digests::history::Authority::{self, First, Second};
use crate::digests::history::{Phase, User, Way};
use crate::listener::Outage;
use crate::timeline::Absence;

const FAILED: Outcome = Outcome::Failed(String::new());

const fn secs(span: Range<u64>) -> Range<Duration> {
    Duration::from_secs(span.start)..Duration::from_secs(span.end)
}

/// From 10 s to 12 s a caller of the second authority on node 0 asks for `model`, and gets `bytes`. The first authority
/// has served the right content before, and the second `content`.
fn download(content: Content, bytes: &str, outcome: Outcome) -> History {
    let download = Download {
        node: 0,
        user: User::Alice,
        authority: Second,
        is_admitted: true,
        way: Way::Stream,
        part: Part::Whole,
        during: secs(10..12),
        got: Got::compare(b"model", bytes.as_bytes()),
        outcome,
    };
    History {
        replies: vec![
            reply(First, Content::Right, 1..2),
            reply(Second, content, 10..11),
        ],
        downloads: vec![download],
        ..History::default()
    }
}

const fn reply(authority: Authority, content: Content, during: Range<u64>) -> Reply {
    Reply {
        authority,
        during: secs(during),
        content: Some(content),
        detail: String::new(),
    }
}

#[track_caller]
fn expect(history: &History, verdict: Verdict) {
    assert_eq!(judge(history), [verdict], "{history:#?}");
}

#[test]
fn only_the_own_authoritys_lie_excuses_anything() {
    for (liar, during, bytes, outcome, verdict) in [
        (First, 9..11, "model", Outcome::Done, Ok(Right)),
        (First, 9..11, "moXel", Outcome::Done, Err(AlteredBytes)),
        (First, 9..11, "models", Outcome::Done, Err(AlteredBytes)),
        (First, 9..11, "moX", FAILED, Err(AlteredBytes)),
        (First, 9..11, "moX", Outcome::Cancelled, Err(AlteredBytes)),
        (First, 9..11, "mod", Outcome::Cancelled, Ok(Cancelled)),
        (First, 9..11, "", FAILED, Err(NeedlessFailure)),
        (Second, 9..11, "", FAILED, Ok(FailedWithLie)),
        (Second, 3..4, "", FAILED, Err(NeedlessFailure)),
        (Second, 3..4, "moX", FAILED, Ok(FailedWithLie)),
        (Second, 13..14, "moX", FAILED, Err(AlteredBytes)),
    ] {
        let mut history = download(Content::Right, bytes, outcome);
        history.replies.push(reply(liar, Content::Altered, during));
        expect(&history, verdict);
    }
}

#[test]
fn anothers_broken_download_excuses_only_a_resumption() {
    for (part, node, got, verdict) in [
        (Part::Rest(1), 0, "m", Ok(FailedWithLie)),
        (Part::Whole, 0, "m", Err(NeedlessFailure)),
        (Part::Rest(1), 1, "m", Err(NeedlessFailure)),
        (Part::Rest(1), 0, "", Err(NeedlessFailure)),
    ] {
        let mut history = download(Content::Right, "", FAILED);
        (history.downloads[0].way, history.downloads[0].part) = (Way::Hub, part);
        history.replies.push(reply(Second, Content::Shorter, 3..4));
        history.downloads.push(Download {
            node,
            part: Part::Whole,
            during: secs(3..4),
            got: Got::compare(b"model", got.as_bytes()),
            ..history.downloads[0].clone()
        });
        assert_eq!(judge(&history), [verdict, Ok(FailedWithLie)]);
    }
}

#[test]
fn a_whole_success_has_the_digest() {
    for (content, part, bytes, verdict) in [
        (Content::Altered, Part::Whole, "model", Ok(Right)),
        (Content::Altered, Part::Whole, "moXel", Err(FalseSuccess)),
        (Content::Shorter, Part::Whole, "mode", Err(FalseSuccess)),
        (Content::Longer, Part::Whole, "models", Err(FalseSuccess)),
        (Content::Altered, Part::Rest(1), "moXel", Ok(RangeOfOwnLiar)),
        (Content::Right, Part::Rest(1), "moXel", Err(AlteredBytes)),
        (Content::Right, Part::Range(1, 5), "mode", Err(FalseSuccess)),
    ] {
        let mut history = download(content, bytes, Outcome::Done);
        history.downloads[0].part = part;
        expect(&history, verdict);
    }
}

#[test]
fn knowing_the_digest_gives_nothing() {
    for (is_admitted, content, bytes, verdict) in [
        (false, Content::Right, "", Ok(Refused)),
        (false, Content::Right, "m", Err(Leak)),
        (false, Content::Unrelated, "X", Err(Leak)),
        (true, Content::Unrelated, "XXX", Ok(FailedWithLie)),
        (true, Content::Unrelated, "XXd", Err(Leak)),
    ] {
        let mut history = download(content, bytes, FAILED);
        history.downloads[0].is_admitted = is_admitted;
        expect(&history, verdict);
    }
}

#[test]
fn only_the_own_authoritys_outage_excuses_failures() {
    let down = Pace::Down(Outage::Refuses);
    for (authority, pace, during, verdict) in [
        (Second, down, 9..11, Ok(FailedWithSource)),
        (Second, Pace::HoldsEnd, 9..11, Ok(FailedWithSource)),
        (Second, Pace::Slow, 9..11, Err(NeedlessFailure)),
        (Second, down, 7..9, Err(NeedlessFailure)),
        (Second, down, 13..14, Err(NeedlessFailure)),
        (First, down, 9..11, Err(NeedlessFailure)),
    ] {
        let (mut history, during) = (download(Content::Right, "", FAILED), secs(during));
        history.phases.push(Phase {
            authority,
            during,
            pace,
        });
        expect(&history, verdict);
    }
}

#[test]
fn only_the_own_nodes_stop_excuses_failures() {
    for (node, cause, during, verdict) in [
        (0, Cause::Killed, 11..13, Ok(FailedWithNode)),
        (0, Cause::Paused, 5..12, Ok(FailedWithNode)),
        (0, Cause::Paused, 10..12, Err(NeedlessFailure)),
        (0, Cause::Killed, 7..9, Err(NeedlessFailure)),
        (0, Cause::CutOff, 5..12, Err(NeedlessFailure)),
        (1, Cause::Killed, 11..13, Err(NeedlessFailure)),
    ] {
        let (mut history, during) = (download(Content::Right, "", FAILED), secs(during));
        history.absences.push(Absence {
            node,
            during,
            cause,
        });
        expect(&history, verdict);
    }
}

#[test]
fn waiting_for_another_authority_is_a_hang() {
    for (authority, ended, bytes, outcome, verdict) in [
        (First, 130, "", Outcome::Hung, Err(Hang)),
        (First, 50, "model", Outcome::Done, Err(Hang)),
        (First, 20, "model", Outcome::Done, Ok(Right)),
        (Second, 50, "model", Outcome::Done, Ok(Right)),
        (Second, 130, "", Outcome::Hung, Ok(FailedWithSource)),
    ] {
        let mut history = download(Content::Right, bytes, outcome);
        history.downloads[0].during = secs(10..ended);
        history.phases.push(Phase {
            authority,
            during: secs(5..ended),
            pace: Pace::HoldsEnd,
        });
        expect(&history, verdict);
    }
}
