//! Compares the catalog's running totals with a full scan.

use std::path::PathBuf;

use proptest::prelude::*;

use super::*;
use crate::store::entry::Entry;
use crate::store::newer::NewerTask;
use crate::store::rack::Rack;

/// Larger than a small file, smaller than a large one.
const QUOTA: u64 = 3 * SIXTEEN;

#[derive(Debug, Clone)]
enum Step {
    Enter { length: Option<u64> },
    Newer { bytes: u64 },
    Admit { bytes: u64 },
    Charge { bytes: u64 },
    Take,
    TakeNewer,
    Pin,
    Unpin,
    Touch,
    Use { at_ms: u64 },
    Data(Data),
    MeasureStreams,
    FollowClock,
}

/// Changes to a task that bypass the catalog.
#[derive(Debug, Clone)]
enum Data {
    Put { block: u32 },
    Write { block: u32 },
    Discard { block: u32 },
    Length { length: u64 },
}

fn data() -> impl Strategy<Value = Data> {
    let block = 0_u32..5;
    prop_oneof![
        4 => block.clone().prop_map(|block| Data::Put { block }),
        4 => block.clone().prop_map(|block| Data::Write { block }),
        2 => block.prop_map(|block| Data::Discard { block }),
        1 => (SIXTEEN..6 * SIXTEEN).prop_map(|length| Data::Length { length }),
    ]
}

fn steps() -> impl Strategy<Value = Vec<(u8, Step)>> {
    let bytes = 0..6 * SIXTEEN;
    let step = prop_oneof![
        4 => proptest::option::of(1..6 * SIXTEEN).prop_map(|length| Step::Enter { length }),
        1 => bytes.clone().prop_map(|bytes| Step::Newer { bytes }),
        4 => bytes.clone().prop_map(|bytes| Step::Admit { bytes }),
        1 => bytes.prop_map(|bytes| Step::Charge { bytes }),
        1 => Just(Step::Take),
        1 => Just(Step::TakeNewer),
        2 => Just(Step::Pin),
        2 => Just(Step::Unpin),
        2 => Just(Step::Touch),
        2 => any::<u32>().prop_map(|at_ms| Step::Use { at_ms: at_ms.into() }),
        12 => data().prop_map(Step::Data),
        1 => Just(Step::MeasureStreams),
        1 => Just(Step::FollowClock),
    ];
    proptest::collection::vec((0_u8..4, step), 1..80)
}

fn apply(rack: &mut Rack, task: TaskId, step: &Step) {
    match *step {
        Step::Enter { length } => {
            // Like the store, keep at most one entry per task.
            rack.take_newer(task);
            rack.enter(|generation, unwritten| {
                let place = (generation, PathBuf::new());
                let meta = meta(length, "\"1\"");
                Entry::new(task, &meta, About::default(), place, unwritten)
            });
        }
        Step::Newer { bytes } => {
            rack.take(task);
            let newer = NewerTask {
                files: std::collections::BTreeSet::new(),
                bytes,
                used_at_ms: bytes,
            };
            rack.keep_newer(task, newer);
        }
        Step::Admit { bytes } => rack.admit(task, bytes),
        Step::Charge { bytes } => rack.charge(task, bytes),
        Step::Take => drop(rack.take(task)),
        Step::TakeNewer => drop(rack.take_newer(task)),
        Step::Pin => rack.pin(task),
        Step::Unpin => drop(rack.unpin(task)),
        Step::Touch => drop(rack.touch(task)),
        Step::Use { at_ms } => rack.set_used_at_ms(task, at_ms),
        Step::MeasureStreams => rack.measure_streams(),
        Step::FollowClock => {
            rack.last_use_ms += 3_600_000;
            rack.follow_clock();
        }
        Step::Data(ref data) => {
            if let Some(entry) = rack.entry(task) {
                change(entry, data);
            }
        }
    }
}

fn change(entry: &Entry, data: &Data) {
    match *data {
        Data::Put { block } => {
            let layout = entry.meta().layout;
            if layout.blocks().is_none_or(|blocks| block < blocks) {
                let bytes = content(1, &layout, block);
                entry.put(BlockIndex(block), bytes).unwrap();
            }
        }
        Data::Write { block } => {
            if let Some((bytes, _)) = entry.begin_write(BlockIndex(block)) {
                entry.end_write_if(BlockIndex(block), &bytes, true, None);
            }
        }
        Data::Discard { block } => drop(entry.discard(BlockIndex(block))),
        Data::Length { length } => entry.refresh(&meta(Some(length), "\"1\""), About::default()),
    }
}

proptest! {
    #[test]
    fn totals_follow_every_change(steps in steps()) {
        let mut rack = Rack::new(QUOTA);
        for (number, step) in &steps {
            apply(&mut rack, task(*number), step);
            rack.assert_totals();
        }
    }
}
