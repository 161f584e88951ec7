//! Fuzz target for index records.

use dfnode_tracker::{Holds, MAX_BLOCKS, SignedBatch, TaskId};

use super::index::indexed;
use super::record::{
    Kind, PartialBlocksRecord, Record, SpareCopyRecord, TaskRecord, Unreadable, frame, framed,
    unframe,
};
use dfnode_testkit::input::Input;

/// Checks that bad checksums are rejected, records round-trip, and a task's blocks are within its version's bounds.
pub fn record(bytes: &[u8]) {
    // Random input does not match an eight-byte checksum.
    assert_eq!(unframe::<TaskRecord>(bytes), Err(Unreadable::Damaged));
    assert_eq!(unframe::<Holds>(bytes), Err(Unreadable::Damaged));
    assert_eq!(unframe::<SignedBatch>(bytes), Err(Unreadable::Damaged));
    let mut input = Input(bytes);
    let number = u64::from_le_bytes(input.array());
    let task = framed(1, Kind::Task, input.chunk()).expect("a small body");
    let holds = framed(1, Kind::Have, input.chunk()).expect("a small body");
    let batch = framed(1, Kind::Batch, input.0).expect("a small body");
    let begun = framed(1, Kind::Begun, input.0).expect("a small body");
    let spare = framed(1, Kind::SpareCopy, input.0).expect("a small body");
    reads_back::<SpareCopyRecord>(&spare);
    reads_back::<TaskRecord>(&task);
    reads_back::<Holds>(&holds);
    reads_back::<SignedBatch>(&batch);
    reads_back::<PartialBlocksRecord>(&begun);
    let batches = vec![(number, unframe(&batch))];
    let id = TaskId::from_bytes([1; 32]);
    if let Ok(indexed) = indexed(id, &task, &holds, batches) {
        assert!(indexed.record.meta.is_sound());
        let blocks = indexed.record.meta.layout.blocks().unwrap_or(MAX_BLOCKS);
        let end = indexed.have.runs().last().map_or(0, |run| run.end);
        assert!(end <= blocks);
        assert!(indexed.next_batch > number, "a batch would be written over");
    }
}

fn reads_back<R: Record + PartialEq + std::fmt::Debug>(record: &[u8]) {
    if let Ok(value) = unframe::<R>(record) {
        let again = frame(&value).expect("it came in less");
        assert!(again.len() <= record.len());
        assert_eq!(unframe::<R>(&again), Ok(value));
    }
}

#[test]
fn the_corpora_pass() {
    dfnode_testkit::corpus::replay(&[("node_record", record)]);
}
