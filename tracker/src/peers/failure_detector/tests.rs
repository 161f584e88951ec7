use super::*;

const PEER: PeerId = PeerId::from_bytes([1; 32]);

const fn at(millis: u64) -> Now {
    Now::from_micros(millis * 1000)
}

fn look(detector: &mut FailureDetector, now: u64, asked: u64) -> NoAnswerReason {
    detector.status(at(now), &mut Rng::new(now), PEER, at(asked), at(asked))
}

/// Waits for a peer that is silent since `since`, looking first at `from`. Returns when it is gone.
fn gone(detector: &mut FailureDetector, since: u64, from: u64, is_host_up: bool) -> Option<u64> {
    (from..60_000).step_by(50).find(|now| {
        let status = look(detector, *now, since);
        if let Some(peer) = detector.poll_check() {
            detector.note_host(
                &peer,
                if is_host_up {
                    HostCheckResult::Up
                } else {
                    HostCheckResult::Refuses
                },
            );
        }
        status == NoAnswerReason::Gone
    })
}

#[test]
fn only_a_live_host_extends_the_timeout() {
    let ends = [false, true].map(|is_up| gone(&mut FailureDetector::default(), 0, 750, is_up));
    assert_eq!(ends, [Some(1000), Some(3000)]);
}

#[test]
fn the_timeout_follows_the_last_pause() {
    let mut detector = FailureDetector::default();
    gone(&mut detector, 0, 750, true);
    detector.heard(at(4000), &PEER);
    assert_eq!(gone(&mut detector, 5000, 5750, true), Some(13_000));
}

#[test]
fn a_late_node_checks_before_it_gives_up() {
    assert_eq!(
        gone(&mut FailureDetector::default(), 0, 2000, false),
        Some(2250)
    );
}

#[test]
fn a_dead_host_is_checked_once() {
    let mut detector = FailureDetector::default();
    gone(&mut detector, 0, 750, false);
    assert_eq!(gone(&mut detector, 1900, 2000, false), Some(2000));
}

#[test]
fn a_peer_that_is_heard_is_awaited_with_few_pings() {
    let (mut detector, mut pings) = (FailureDetector::default(), 0);
    let end = (100..60_000).step_by(5).find(|now| {
        detector.heard(at(*now), &PEER);
        let status = look(&mut detector, *now, 0);
        pings += detector.poll_ping(at(*now)).iter().count();
        status != NoAnswerReason::Behind
    });
    assert_eq!(end, Some(10_100));
    assert!((5..15).contains(&pings), "{pings}");
}

#[test]
fn an_answered_ping_settles_only_earlier_requests() {
    let mut detector = FailureDetector::default();
    look(&mut detector, 100, 0);
    let (_, request) = detector.poll_ping(at(100)).unwrap();
    detector.handle_noted(at(200), &PEER, request + 2000);
    assert_eq!(
        look(&mut detector, 300, 0),
        NoAnswerReason::Behind,
        "not asked"
    );
    detector.heard(at(500), &PEER);
    detector.handle_noted(at(500), &PEER, request);
    let statuss =
        [(550, 0), (750, 0), (750, 150)].map(|(now, asked)| look(&mut detector, now, asked));
    assert_eq!(
        statuss,
        [
            NoAnswerReason::Behind,
            NoAnswerReason::CaughtUp,
            NoAnswerReason::Behind
        ]
    );
}

#[test]
fn only_queues_at_most_peers_stretch_the_host() {
    let factors = |took: fn(u8) -> u64| {
        let mut detector = FailureDetector::default();
        for number in 0..100 {
            let (peer, now) = (number % 10, 5000 + u64::from(number) * 10);
            let id = PeerId::from_bytes([peer; 32]);
            detector.note_answer(at(now), id, at(now - took(peer)));
        }
        [6000, 20_000].map(|now| detector.multiplier(at(now)).factor())
    };
    assert_eq!(factors(|_| 180), [1, 1], "distance");
    assert_eq!(factors(|peer| if peer == 9 { 3000 } else { 5 }), [1, 1]);
    assert_eq!(factors(|_| 1020), [16, 1]);
}

#[test]
fn only_slow_files_of_several_peers_stretch_the_host() {
    let factor = |peers: u8, took: fn(u8) -> u64| {
        let mut detector = FailureDetector::default();
        for peer in (0..peers).cycle().take(50) {
            let id = PeerId::from_bytes([peer; 32]);
            detector.note_file(at(5000), id, Duration::from_millis(took(peer)));
        }
        detector.multiplier(at(5000)).factor()
    };
    assert_eq!(factor(1, |_| 2010), 1);
    assert_eq!(factor(2, |peer| if peer == 0 { 2010 } else { 5 }), 1);
    assert_eq!(factor(2, |_| 2010), 20);
}

#[test]
fn a_peer_that_answers_in_order_gets_no_ping() {
    let mut detector = FailureDetector::default();
    for number in 0..20 {
        let now = 150 + number * 50;
        detector.note_answer(at(now), PEER, at(1 + number));
        assert_eq!(look(&mut detector, now + 10, 30), NoAnswerReason::Behind);
    }
    assert_eq!(detector.poll_ping(at(1200)), None);
    look(&mut detector, 4000, 30);
    assert!(detector.poll_ping(at(4000)).is_some());
}

#[test]
fn records_and_checks_are_bounded() {
    let mut detector = FailureDetector::default();
    let mut look = |now, number: usize| {
        let peer = PeerId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
        detector.status(at(now), &mut Rng::new(0), peer, at(0), at(0));
        (detector.peers.len(), detector.to_check.len())
    };
    let sizes = (0..MAX_PEERS + 9).map(|number| look(750, number)).max();
    assert_eq!(sizes, Some((MAX_PEERS, MAX_PEERS)));
    assert_eq!(look(9000, usize::MAX), (1, 1));
}

#[test]
fn a_starved_host_waits_longer_except_for_a_killed_peer() {
    let ends = [HostCheckResult::Silent, HostCheckResult::Refuses].map(|host| {
        let mut detector = FailureDetector::default();
        (0..60_000).step_by(50).find(|now| {
            detector.note_lateness(at(*now), Duration::from_millis(100));
            detector.note_host(&PEER, host);
            *now >= 10_000 && look(&mut detector, *now, 10_000) == NoAnswerReason::Gone
        })
    });
    assert_eq!(ends, [Some(13_600), Some(11_000)]);
}

#[test]
fn a_full_queue_is_not_taken_for_a_death() {
    let mut detector = FailureDetector::default();
    let statuss = [100, 350, 600, 850, 1100].map(|now| {
        detector.note_host(&PEER, HostCheckResult::Silent);
        look(&mut detector, now, 0)
    });
    assert_eq!(statuss[1..4], [NoAnswerReason::Paused; 3]);
    assert_eq!(statuss[4], NoAnswerReason::Gone);
}

#[test]
fn several_late_checks_mean_a_full_queue() {
    let (mut detector, other) = (FailureDetector::default(), PeerId::from_bytes([2; 32]));
    let statuss = [100, 350, 600, 850, 1100].map(|now| {
        detector.status(at(now), &mut Rng::new(0), other, at(0), at(0));
        detector.note_host(&other, HostCheckResult::Silent);
        detector.note_host(&PEER, HostCheckResult::Silent);
        look(&mut detector, now, 0)
    });
    assert_eq!(statuss[..4], [NoAnswerReason::Behind; 4]);
    assert_eq!(statuss[4], NoAnswerReason::Gone);
}

#[test]
fn a_peer_that_was_slow_is_soon_checked() {
    let mut detector = FailureDetector::default();
    detector.note_answer(at(5000), PEER, at(1000));
    assert_eq!(gone(&mut detector, 5000, 5000, false), Some(6000));
}
