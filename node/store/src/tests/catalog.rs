//! Compares the catalog's running totals with a full scan.

use std::path::PathBuf;

use proptest::prelude::*;

use super::*;
use crate::catalog::Catalog;
use crate::entry::Entry;
use crate::recovery::newer_tasks::NewerTask;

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
    UseAsBase,
    ReleaseBase,
    Touch,
    Copied,
    Caller,
    Use { at_ms: u64 },
    Data(Data),
    MeasureStreams,
    FollowClock,
    Quota(u64),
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
        1 => Just(Step::UseAsBase),
        1 => Just(Step::ReleaseBase),
        2 => Just(Step::Touch),
        2 => Just(Step::Copied),
        2 => Just(Step::Caller),
        2 => any::<u32>().prop_map(|at_ms| Step::Use { at_ms: at_ms.into() }),
        12 => data().prop_map(Step::Data),
        1 => Just(Step::MeasureStreams),
        1 => Just(Step::FollowClock),
        1 => (0..2 * QUOTA).prop_map(Step::Quota),
    ];
    proptest::collection::vec((0_u8..4, step), 1..80)
}

fn apply(catalog: &mut Catalog, task: TaskId, step: &Step) {
    match *step {
        Step::Enter { length } => {
            // Like the store, keep at most one entry per task.
            catalog.take_newer(task);
            catalog.enter(|generation, unwritten| {
                let place = (generation, PathBuf::new());
                let meta = meta(length, "\"1\"");
                Entry::new(task, &meta, About::default(), place, unwritten)
            });
        }
        Step::Newer { bytes } => {
            catalog.take(task);
            let newer = NewerTask {
                files: std::collections::BTreeSet::new(),
                bytes,
                used_at_ms: bytes,
            };
            catalog.keep_newer(task, newer);
        }
        Step::Admit { bytes } => catalog.admit(task, bytes),
        Step::Charge { bytes } => catalog.charge(task, bytes),
        Step::Take => drop(catalog.take(task)),
        Step::TakeNewer => drop(catalog.take_newer(task)),
        Step::Copied => catalog.note_copied(task),
        Step::Caller => catalog.note_caller(task),
        Step::Pin => catalog.pin(task),
        Step::Unpin => drop(catalog.unpin(task)),
        Step::UseAsBase => catalog.use_as_base(task),
        Step::ReleaseBase => catalog.release_base(task),
        Step::Touch => drop(catalog.touch(task)),
        Step::Use { at_ms } => catalog.set_used_at_ms(task, at_ms),
        Step::MeasureStreams => catalog.measure_streams(),
        Step::Quota(bytes) => catalog.set_quota(bytes),
        Step::FollowClock => {
            catalog.last_use_ms += 3_600_000;
            catalog.follow_clock();
        }
        Step::Data(ref data) => {
            if let Some(entry) = catalog.entry(task) {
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
                entry.put(BlockIndex(block), bytes, None).unwrap();
            }
        }
        Data::Write { block } => {
            let run = entry.begin_write(BlockIndex(block));
            for (block, bytes) in run.into_iter().flat_map(|run| run.blocks) {
                entry.end_write_if(block, &bytes, true, None);
            }
        }
        Data::Discard { block } => drop(entry.discard(BlockIndex(block))),
        Data::Length { length } => entry.refresh(&meta(Some(length), "\"1\""), About::default()),
    }
}

proptest! {
    #[test]
    fn totals_follow_every_change(steps in steps()) {
        let mut catalog = Catalog::new(PathBuf::new(), QUOTA);
        for (number, step) in &steps {
            apply(&mut catalog, task(*number), step);
            catalog.assert_totals();
        }
    }
}
