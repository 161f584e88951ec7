use std::collections::BTreeSet;

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockDigest, BlockIndex, Digest, Layout, Validators, VersionId};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;

fn task() -> TaskRecord {
    TaskRecord {
        generation: 7,
        used_at_ms: 1_796_000_000_000,
        complete: true,
        meta: Meta {
            version: VersionId::from_bytes([3; 32]),
            layout: Layout::of_length(5_000_001).expect("a sane length"),
            validators: Validators {
                etag: Some("\"6a0a-4c4b41\"".to_owned()),
                last_modified: Some("Tue, 01 Dec 2026 00:00:00 GMT".to_owned()),
            },
            digest: Some(Digest::Sha256([4; 32])),
            public: true,
            ranges: true,
            single: false,
        },
        about: About {
            url: Some("http://127.0.0.1/five".to_owned()),
            digest: Some(Digest::Md5([5; 16])),
            credentialed: true,
            authorities: BTreeSet::from([
                "http://127.0.0.1:80".to_owned(),
                "https://b:443".to_owned(),
            ]),
            validated_at_ms: 1_796_000_000_001,
        },
    }
}

/// The record of a stream without optional metadata.
fn stream(length: Option<u64>) -> TaskRecord {
    let mut task = task();
    task.meta.layout = Layout::of_stream();
    if let Some(length) = length {
        task.meta.layout = task.meta.layout.ended_at(length);
    }
    task.meta.validators = Validators::default();
    task.meta.digest = None;
    task.meta.single = true;
    task.about = About::default();
    task
}

fn batch() -> SignedBatch {
    SignedBatch {
        version: VersionId::from_bytes([3; 32]),
        signer: PeerId::from_bytes([6; 32]),
        first: BlockIndex(300),
        digests: vec![BlockDigest([8; 32]), BlockDigest([9; 32])],
        signature: vec![1; 64],
    }
}

/// Asserts that `value` encodes to the golden record `name` and decodes back.
fn assert_golden<R: Record + PartialEq + std::fmt::Debug>(name: &str, value: &R) {
    let lines = include_str!("golden.hex").lines();
    let golden = lines
        .filter_map(|line| line.split_once(' '))
        .find_map(|(known, hex)| (known == name).then_some(hex));
    let record = frame(value).expect("small");
    assert_eq!(Some(hex::encode(&record).as_str()), golden, "{name}");
    assert_eq!(unframe::<R>(&record).as_ref(), Ok(value), "{name}");
}

/// The golden records are those of commit 1520573, plus those for partial blocks and spare copies. Never change a line;
/// add lines for a new kind or version.
#[test]
fn records_keep_the_bytes_of_the_first_release() {
    assert_golden("task", &task());
    assert_golden("task_of_a_stream", &stream(None));
    assert_golden("task_of_an_ended_stream", &stream(Some(1_000_000)));
    let mut other_digest = stream(None);
    other_digest.meta.digest = Some(Digest::Blake3([2; 32]));
    assert_golden("task_with_a_blake3_digest", &other_digest);
    assert_golden("have_nothing", &Holds::Nothing);
    assert_golden("have_all", &Holds::All);
    assert_golden("have_runs", &Holds::Runs(vec![0..3, 1000..70_000]));
    assert_golden("have_bits", &Holds::Bits(vec![0b101, 0xff]));
    assert_golden("batch", &batch());
    let begun = PartialBlocksRecord {
        generation: 7,
        blocks: vec![PartialBlock::of(BlockIndex(300), b"the beginning")],
    };
    assert_golden("begun", &begun);
    let (generation, uses) = (7, 2);
    assert_golden("spare_copy", &SpareCopyRecord { generation, uses });
}

/// An example of a next record version: it extends the first version's fields and reads both formats.
#[derive(Debug, PartialEq)]
struct NextTask {
    task: TaskRecord,
    owner: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct TaskV2 {
    first: v1::Task,
    owner: Option<String>,
}

impl Record for NextTask {
    const KIND: Kind = Kind::Task;
    const VERSION: u8 = 2;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(&TaskV2 {
            first: (&self.task).into(),
            owner: self.owner.clone(),
        })
    }

    fn from_body(version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        let TaskV2 { first, owner } = match version {
            1 => TaskV2 {
                first: decode(body)?,
                owner: None,
            },
            _ => decode(body)?,
        };
        Ok(Self {
            task: first.try_into()?,
            owner,
        })
    }
}

#[test]
fn record_versions_are_upgraded_or_reported_newer() {
    let next = NextTask {
        task: task(),
        owner: Some("root".to_owned()),
    };
    let record = frame(&next).expect("small");
    assert_eq!(unframe::<TaskRecord>(&record), Err(Unreadable::Newer));
    assert_eq!(unframe::<NextTask>(&record), Ok(next));
    let first = frame(&task()).expect("small");
    let read = unframe::<NextTask>(&first).expect("the first version");
    assert_eq!((read.task, read.owner), (task(), None));
}

proptest! {
    #[test]
    fn one_changed_bit_is_noticed(version in 1_u8..4, at: prop::sample::Index, bit in 0_u8..8) {
        let mut record = framed(version, Kind::Task, &task().body()).expect("small");
        let at = at.index(record.len());
        record[at] ^= 1 << bit;
        prop_assert_eq!(unframe::<TaskRecord>(&record), Err(Unreadable::Damaged));
    }

    #[test]
    fn arbitrary_bytes_are_no_record(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        prop_assert_eq!(unframe::<TaskRecord>(&bytes), Err(Unreadable::Damaged));
    }
}
