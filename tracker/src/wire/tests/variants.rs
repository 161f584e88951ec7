//! Golden bytes for every enum variant in a message. The messages of commit 1520573 are frozen.
//!
//! A released node treats a body that it cannot decode completely as a violation. No message may therefore gain a
//! field, and none of the enums below a variant. To extend the protocol, add a message kind to `kinds!`: released nodes
//! skip it and keep the link. They still depend on the existing messages, so a new kind supplements those and never
//! replaces them.

use std::collections::BTreeMap;
use std::iter::successors;
use std::net::SocketAddr;

use dfnode_gossip::PeerId;

use super::*;
use crate::file::ids::{Digest, TaskId, VersionId};
use crate::file::layout::Layout;
use crate::file::meta::{SourceFailure, Validators};
use crate::protocol::message::{
    Border, Decline, DeclineReason, Hello, LeaseReport, PeerRef, Registered,
};

const TASK: TaskId = TaskId::from_bytes([1; 32]);
const PEER: PeerId = PeerId::from_bytes([2; 32]);

fn meta() -> Meta {
    Meta {
        version: VersionId::from_bytes([3; 32]),
        layout: Layout::of_length(1_000_000).expect("a sane length"),
        validators: Validators {
            etag: Some("\"1\"".to_owned()),
            last_modified: None,
        },
        digest: None,
        public: true,
        ranges: true,
        single: false,
    }
}

fn next_outcome(outcome: &Outcome) -> Option<Outcome> {
    match outcome {
        Outcome::Welcome { .. } => Some(Outcome::Redirect { coordinator: PEER }),
        Outcome::Redirect { .. } => Some(Outcome::NotYet),
        Outcome::NotYet => Some(Outcome::Failed {
            failure: SourceFailure::NotFound,
        }),
        Outcome::Failed { .. } => Some(Outcome::Report),
        Outcome::Report => Some(Outcome::LeaseGone { lease: 300 }),
        Outcome::LeaseGone { .. } => Some(Outcome::Busy),
        Outcome::Busy => None,
    }
}

fn next_failure(failure: &SourceFailure) -> Option<SourceFailure> {
    match failure {
        SourceFailure::Refused { .. } => Some(SourceFailure::NotFound),
        SourceFailure::NotFound => Some(SourceFailure::Busy {
            status: 429,
            retry_after_ms: 3000,
        }),
        SourceFailure::Busy { .. } => Some(SourceFailure::Transient {
            what: "reset".to_owned(),
        }),
        SourceFailure::Transient { .. } => Some(SourceFailure::Final {
            what: "no".to_owned(),
        }),
        SourceFailure::Final { .. } => Some(SourceFailure::Changed),
        SourceFailure::Changed => None,
    }
}

fn next_end(end: &LeaseEnd) -> Option<LeaseEnd> {
    match end {
        LeaseEnd::Done => Some(LeaseEnd::Failed(SourceFailure::Changed)),
        LeaseEnd::Failed(_) => Some(LeaseEnd::Returned),
        LeaseEnd::Returned => None,
    }
}

fn next_extent(extent: &Extent) -> Option<Extent> {
    match extent {
        Extent::Probe => Some(Extent::Blocks {
            meta: meta(),
            run: 2..30,
        }),
        Extent::Blocks { .. } => Some(Extent::Validate { meta: meta() }),
        Extent::Validate { .. } => None,
    }
}

fn next_holds(holds: &Holds) -> Option<Holds> {
    match holds {
        Holds::Nothing => Some(Holds::All),
        Holds::All => Some(Holds::Runs(vec![0..3, 10..20])),
        Holds::Runs(_) => Some(Holds::Bits(vec![0b101, 0xff])),
        Holds::Bits(_) => None,
    }
}

fn next_reason(reason: DeclineReason) -> Option<DeclineReason> {
    match reason {
        DeclineReason::Nothing => Some(DeclineReason::Full),
        DeclineReason::Full => None,
    }
}

fn next_digest(digest: &Digest) -> Option<Digest> {
    match digest {
        Digest::Sha256(_) => Some(Digest::Md5([5; 16])),
        Digest::Md5(_) => Some(Digest::Blake3([6; 32])),
        Digest::Blake3(_) => None,
    }
}

fn registered(outcome: Outcome) -> Message {
    Message::Registered(Registered {
        task: TASK,
        request: 7,
        outcome,
    })
}

fn welcome(lease: Option<Lease>) -> Outcome {
    Outcome::Welcome {
        peers: Vec::new(),
        meta: None,
        lease,
        announce: false,
        readers: 1,
    }
}

fn hello(meta: Meta, holds: Holds) -> Message {
    Message::Hello(Hello {
        task: TASK,
        meta: Some(meta),
        holds,
        wants: true,
        age_ms: 0,
    })
}

fn outcomes() -> Vec<Message> {
    let all = successors(Some(welcome(None)), next_outcome);
    all.map(registered).collect()
}

fn failures() -> Vec<Message> {
    let all = successors(Some(SourceFailure::Refused { status: 403 }), next_failure);
    all.map(|failure| registered(Outcome::Failed { failure }))
        .collect()
}

fn ends() -> Vec<Message> {
    let report = |end| {
        Message::LeaseReport(LeaseReport {
            task: TASK,
            lease: 8,
            read_to: 9,
            bytes: 70_000,
            meta: None,
            unspread: u32::MAX,
            end,
        })
    };
    let all = successors(Some(LeaseEnd::Done), next_end).map(Some);
    all.chain([None]).map(report).collect()
}

fn extents() -> Vec<Message> {
    let all = successors(Some(Extent::Probe), next_extent);
    all.map(|extent| registered(welcome(Some(Lease { id: 8, extent }))))
        .collect()
}

fn holds() -> Vec<Message> {
    let all = successors(Some(Holds::Nothing), next_holds);
    all.map(|holds| hello(meta(), holds)).collect()
}

fn reasons() -> Vec<Message> {
    let decline = |reason| {
        Message::Decline(Decline {
            task: TASK,
            grant: 9,
            reason,
        })
    };
    let all = successors(Some(DeclineReason::Nothing), |last| next_reason(*last));
    all.map(decline).collect()
}

fn digests() -> Vec<Message> {
    let with = |digest| hello(Meta { digest, ..meta() }, Holds::Nothing);
    let all = successors(Some(Digest::Sha256([4; 32])), next_digest).map(Some);
    all.chain([None]).map(with).collect()
}

/// The layout depends only on the file length, so it is frozen too.
fn layouts() -> Vec<Message> {
    let lengths = [
        0,
        1,
        20_000_000,
        42_200_000,
        200_000_000,
        1 << 30,
        20_000_000_000,
    ];
    let files = lengths.map(|length| Layout::of_length(length).expect("a sane length"));
    let stream = Layout::of_stream();
    let all = files
        .into_iter()
        .chain([stream, stream.ended_at(1_000_000)]);
    all.map(|layout| hello(Meta { layout, ..meta() }, Holds::Nothing))
        .collect()
}

fn addresses() -> Vec<Message> {
    let v4 = SocketAddr::from(([10, 0, 0, 1], 65_000));
    let v6 = SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, 1], 65_000));
    let peer = |addr| PeerRef { peer: PEER, addr };
    vec![Message::Border(Border {
        task: TASK,
        gateways: vec![peer(Some(v4)), peer(None)],
        outside: vec![peer(Some(v6))],
    })]
}

#[test]
fn each_variant_keeps_its_released_bytes() {
    let golden: BTreeMap<&str, &str> = include_str!("variants.hex")
        .lines()
        .filter_map(|line| line.split_once(' '))
        .collect();
    let all = [
        ("outcome", outcomes()),
        ("failure", failures()),
        ("end", ends()),
        ("extent", extents()),
        ("holds", holds()),
        ("reason", reasons()),
        ("digest", digests()),
        ("layout", layouts()),
        ("address", addresses()),
    ];
    let mut said = BTreeMap::new();
    for (what, messages) in all {
        for (number, message) in messages.into_iter().enumerate() {
            let bytes = encode(&message);
            assert_eq!(decode(&bytes), Ok(Some(message)));
            said.insert(format!("{what}-{number}"), hex::encode(bytes));
        }
    }
    let said: BTreeMap<&str, &str> = said
        .iter()
        .map(|(name, bytes)| (name.as_str(), bytes.as_str()))
        .collect();
    assert_eq!(said, golden);
}

#[test]
fn an_unknown_kind_is_skipped_whatever_it_holds() {
    for kind in [0, 4, 0x6a, 255] {
        let message = [&[PROTOCOL_VERSION, kind, 3, 0, 0, 0], &b"new"[..]].concat();
        assert_eq!(decode(&message), Ok(None), "kind {kind}");
    }
}
