//! Hand-written histories. Each test shows a violation beside the nearest history that the rule allows.

use super::*;
use crate::timeline::Absence;
use crate::versions::history::Change;

const OLD: Version = Version(0);
const NEW: Version = Version(1);

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn reply(url: Name, at: u64, says: Says) -> Reply {
    Reply {
        url,
        asked: secs(at),
        ended: secs(at),
        says,
        lifetime: Duration::MAX,
        detail: String::new(),
    }
}

const fn names(version: Version) -> Says {
    Says::Version {
        version,
        is_public: true,
    }
}

/// A successful download of /a by node 0 with `--max-age 0s`, which takes one second.
const fn download(at: u64, version: Version) -> Download {
    Download {
        node: 0,
        way: Way::File,
        url: "a",
        max_age: Duration::ZERO,
        came: secs(at),
        ended: secs(at + 1),
        got: Got::Whole(version),
        outcome: Outcome::Done,
        says_unconfirmed: None,
    }
}

/// The source names the old version at 10 s, and a caller who comes at `came` gets it.
fn one_download(came: u64) -> History {
    History {
        replies: vec![reply("a", 10, names(OLD))],
        downloads: vec![download(came, OLD)],
        ..History::default()
    }
}

/// Node 0 delivers the new version at 20 s. At 30 s the source is down, and `node` delivers the old one.
fn old_after_new(node: usize) -> History {
    let mut history = one_download(30);
    history.replies.push(reply("a", 20, names(NEW)));
    history.outages.push(secs(25)..secs(40));
    history.downloads[0].node = node;
    history.downloads.push(download(20, NEW));
    history
}

fn failure(way: Way) -> History {
    let mut history = one_download(10);
    let download = &mut history.downloads[0];
    (download.way, download.got) = (way, Got::Nothing);
    download.outcome = Outcome::Failed(String::new());
    history
}

fn absent(mut history: History, node: usize, cause: Cause, during: Range<u64>) -> History {
    history.absences.push(Absence {
        node,
        during: secs(during.start)..secs(during.end),
        cause,
    });
    history
}

fn verdict(history: &History) -> Verdict {
    judge(history)[0]
}

#[test]
fn a_confirmation_lasts_for_max_age() {
    assert_eq!(verdict(&one_download(10)), Ok(Allowed::Confirmed));
    let mut history = one_download(15);
    assert_eq!(verdict(&history), Err(Violation::Stale));
    history.downloads[0].max_age = secs(5);
    assert_eq!(verdict(&history), Ok(Allowed::Confirmed));
    history.replies[0].lifetime = secs(4);
    assert_eq!(verdict(&history), Err(Violation::Stale));
}

#[test]
fn later_replies_and_other_versions_confirm_nothing() {
    assert_eq!(verdict(&one_download(8)), Err(Violation::Stale));
    let mut history = one_download(10);
    history.replies[0].says = names(NEW);
    assert_eq!(verdict(&history), Err(Violation::Stale));
}

#[test]
fn no_delay_excuses_an_age() {
    let history = absent(one_download(11), 2, Cause::Paused, 10..14);
    assert_eq!(verdict(&history), Err(Violation::Stale));
}

/// Like [`one_download`], but the source was down until 10 s.
fn after_outage(came: u64) -> History {
    let mut history = one_download(came);
    history.outages.push(secs(9)..secs(10));
    history
}

#[test]
fn only_delayed_messages_prolong_an_outage() {
    let with = |cause, during| verdict(&absent(after_outage(14), 2, cause, during));
    assert_eq!(with(Cause::Paused, 10..14), Ok(Allowed::Unconfirmed));
    assert_eq!(with(Cause::CutOff, 10..12), Ok(Allowed::Unconfirmed));
    assert_eq!(with(Cause::Paused, 11..20), Err(Violation::Stale));
    assert_eq!(with(Cause::Killed, 10..14), Err(Violation::Stale));
}

#[test]
fn overlapping_delays_count_once() {
    let history = absent(after_outage(14), 1, Cause::Paused, 10..13);
    let history = absent(history, 1, Cause::Slow, 10..12);
    assert_eq!(verdict(&history), Err(Violation::Stale));
}

#[test]
fn each_hop_waits_for_one_absence() {
    let slow_until = |came| {
        let slow = |history, at| absent(history, 1, Cause::Slow, at..at + 1);
        verdict(&(10..came).fold(after_outage(came), slow))
    };
    assert_eq!(slow_until(13), Ok(Allowed::Unconfirmed));
    assert_eq!(slow_until(14), Err(Violation::Stale));
}

#[test]
fn every_hop_of_a_redirect_counts() {
    let mut history = one_download(10);
    history.downloads[0].url = "latest";
    history.downloads[0].max_age = secs(60);
    let hops = [("latest", 4, "via"), ("via", 5, "a")];
    let hops = hops.map(|(url, at, target)| reply(url, at, Says::Redirect(target)));
    history.replies.splice(..0, hops);
    assert_eq!(verdict(&history), Ok(Allowed::Confirmed));
    for hop in 0..3 {
        let mut history = history.clone();
        history.replies[hop].lifetime = secs(5);
        assert_eq!(verdict(&history), Err(Violation::Stale), "hop {hop}");
    }
    history.replies[1].says = Says::Redirect("b");
    assert_eq!(verdict(&history), Err(Violation::Stale));
}

#[test]
fn a_success_is_one_whole_version() {
    for (got, violation) in [
        (Got::Mixture(OLD), Violation::Mixture),
        (Got::Part(OLD), Violation::WrongBytes),
        (Got::Nothing, Violation::WrongBytes),
        (Got::Garbage, Violation::WrongBytes),
    ] {
        let mut history = one_download(10);
        history.downloads[0].got = got;
        assert_eq!(verdict(&history), Err(violation));
    }
}

#[test]
fn if_range_continues_only_the_same_version() {
    let mut history = one_download(10);
    history.downloads[0].way = Way::ResumeIfRange(OLD);
    assert_eq!(verdict(&history), Ok(Allowed::Confirmed));
    history.downloads[0].way = Way::ResumeIfRange(NEW);
    assert_eq!(verdict(&history), Err(Violation::Mixture));
}

#[test]
fn the_first_bytes_of_cancelled_streams_count() {
    let mut history = one_download(20);
    history.downloads[0].outcome = Outcome::Cancelled;
    history.downloads[0].got = Got::Part(OLD);
    assert_eq!(verdict(&history), Err(Violation::Stale));
    history.downloads[0].got = Got::Nothing;
    assert_eq!(verdict(&history), Ok(Allowed::CancelledWithoutBytes));
}

#[test]
fn unconfirmed_versions_are_public_and_called_so() {
    let mut history = one_download(20);
    history.outages.push(secs(15)..secs(19));
    assert_eq!(verdict(&history), Err(Violation::Stale));
    history.outages[0].end = secs(25);
    assert_eq!(verdict(&history), Ok(Allowed::Unconfirmed));
    history.downloads[0].says_unconfirmed = Some(false);
    assert_eq!(verdict(&history), Err(Violation::UnconfirmedInSilence));
    history.replies[0].says = Says::Version {
        version: OLD,
        is_public: false,
    };
    assert_eq!(verdict(&history), Err(Violation::UnconfirmedPrivate));
}

#[test]
fn a_node_goes_back_only_after_crashing() {
    let with = |cause| verdict(&absent(old_after_new(0), 0, cause, 22..23));
    assert_eq!(with(Cause::Restarted), Err(Violation::WentBack));
    assert_eq!(with(Cause::Killed), Ok(Allowed::Unconfirmed));
}

#[test]
fn a_rollback_is_newer() {
    let mut history = old_after_new(0);
    history.replies.push(reply("a", 23, names(OLD)));
    assert_eq!(verdict(&history), Ok(Allowed::Unconfirmed));
    history.downloads[0].got = Got::Whole(NEW);
    history.downloads.push(download(23, OLD));
    assert_eq!(verdict(&history), Err(Violation::WentBack));
}

#[test]
fn a_reachable_peers_newer_version_counts() {
    let without = |node| verdict(&absent(old_after_new(1), node, Cause::Suspected, 28..29));
    assert_eq!(without(0), Ok(Allowed::Unconfirmed));
    assert_eq!(without(1), Ok(Allowed::Unconfirmed));
    assert_eq!(without(2), Err(Violation::OlderThanPeer));
}

#[test]
fn only_news_that_was_held_up_is_excused() {
    let with = |during| verdict(&absent(old_after_new(1), 2, Cause::CutOff, during));
    assert_eq!(with(19..25), Ok(Allowed::Unconfirmed));
    assert_eq!(with(19..24), Err(Violation::OlderThanPeer));
}

#[test]
fn a_failure_needs_a_cause() {
    let with = |node, cause, during| verdict(&absent(failure(Way::File), node, cause, during));
    let needless = Err(Violation::NeedlessFailure);
    assert_eq!(with(0, Cause::Killed, 9..12), Ok(Allowed::FailedWithNode));
    assert_eq!(with(0, Cause::Slow, 5..12), Ok(Allowed::FailedWithNode));
    assert_eq!(with(0, Cause::Killed, 7..9), needless);
    assert_eq!(with(1, Cause::Killed, 9..12), needless);
    assert_eq!(with(0, Cause::CutOff, 5..12), needless);
    let mut history = failure(Way::File);
    history.outages.push(secs(9)..secs(12));
    assert_eq!(verdict(&history), Ok(Allowed::FailedWithSource));
}

#[test]
fn one_change_excuses_only_a_stream() {
    let with = |way, at| {
        let mut history = failure(way);
        history.changes.push(Change {
            at: secs(at),
            kind: "",
            detail: String::new(),
        });
        verdict(&history)
    };
    assert_eq!(with(Way::Stream, 10), Ok(Allowed::FailedWithChange));
    assert_eq!(with(Way::Stream, 8), Err(Violation::NeedlessFailure));
    assert_eq!(with(Way::File, 10), Err(Violation::NeedlessFailure));
}

#[test]
fn a_download_without_a_result_hangs() {
    let mut history = failure(Way::File);
    history.downloads[0].outcome = Outcome::Hung;
    history.downloads[0].ended = secs(100);
    assert_eq!(verdict(&history), Err(Violation::Hang));
    let history = absent(history, 1, Cause::Slow, 10..90);
    assert_eq!(verdict(&history), Ok(Allowed::FailedWithNode));
}
