//! The bodies of the fuzz targets listed in `docs/internals/fuzzing.md`. Compiled only for fuzzing and tests.

use crate::wire::{
    MAX_MESSAGE_BYTES, decode, decode_body, decode_priority, decode_race_message, encode,
    encode_body, encode_priority, encode_race_message, encoded_len,
};
use crate::{
    BlockIndex, Digest, Extent, Holds, Layout, Lease, MAX_BLOCKS, MAX_PEERS_NAMED, Message, Meta,
    Outcome, Progress,
};

mod machine;

use dfnode_testkit::input::Input;
pub use machine::machine;

/// Sets larger than this take too long to be counted at each run.
const MAX_COUNTED: u32 = 1 << 16;
/// The number of blocks checked at each end of a layout.
const MAX_LOOKED_AT: u32 = 64;

/// Checks that a decoded message is valid and round-trips.
pub fn message(bytes: &[u8]) {
    if let Ok(Some(priority)) = decode_priority(bytes) {
        assert_eq!(encode_priority(&priority), bytes);
    }
    if let Ok(Some(race)) = decode_race_message(bytes) {
        assert_eq!(
            decode_race_message(&encode_race_message(&race)),
            Ok(Some(race))
        );
    }
    let Ok(Some(message)) = decode(bytes) else {
        return;
    };
    sound(&message);
    assert!(encode(&message).len() <= bytes.len());
    for meta in metas(&mut message.clone()) {
        assert!(meta.is_sound());
        layout(&meta.layout);
    }
}

/// Asserts the invariants of every message that is decoded or sent.
fn sound(message: &Message) {
    let bytes = encode(message);
    assert!(bytes.len() <= MAX_MESSAGE_BYTES);
    assert_eq!(bytes.len(), encoded_len(message), "{}", message.name());
    assert_eq!(decode(&bytes).as_ref(), Ok(&Some(message.clone())));
    if let Message::Registered(registered) = message
        && let Outcome::Welcome { peers, .. } = &registered.outcome
    {
        assert!(peers.len() <= MAX_PEERS_NAMED);
    }
}

/// Checks that an unpacked block set is within the version and round-trips.
pub fn holds(bytes: &[u8]) {
    let mut input = Input(bytes);
    let limit = u32::from_le_bytes(input.array());
    let limits = [None, Some(limit % 4096), Some(limit % (1 << 18))];
    let blocks = limits[usize::from(input.byte().unwrap_or_default()) % limits.len()];
    let Ok(holds) = decode_body::<Holds>(input.0) else {
        return;
    };
    let Some(set) = holds.unpack(blocks) else {
        return;
    };
    if set.len() > MAX_COUNTED {
        return;
    }
    let runs = set.runs();
    let end = runs.last().map_or(0, |run| run.end);
    assert!(end <= blocks.unwrap_or(MAX_BLOCKS));
    assert_eq!(
        set.len(),
        runs.iter().map(|run| run.end - run.start).sum::<u32>()
    );
    let packed = Holds::pack(&set, blocks);
    let again = packed.unpack(blocks).expect("our own set fits");
    assert_eq!(again.runs(), runs);
    assert!(!set.has_beyond(&again) && !again.has_beyond(&set));
    let read: Holds = decode_body(&encode_body(&packed)).expect("our own set is one");
    assert_eq!(read, packed);
    assert!(!set.contains(set.first_absent(0)));
}

/// Checks the parsers of digests, progress events and metadata.
pub fn names(bytes: &[u8]) {
    if let Some(progress) = Progress::decode(bytes) {
        assert!(progress.quarters <= Progress::COMPLETE);
        assert_eq!(Progress::decode(&progress.encode()), Some(progress));
    }
    let meta = decode_body::<Meta>(bytes).ok();
    if let Some(meta) = meta.filter(Meta::is_sound) {
        layout(&meta.layout);
    }
    let parsed = str::from_utf8(bytes).map(str::parse::<Digest>);
    if let Ok(Ok(digest)) = parsed {
        let text = digest.to_string();
        assert!(text.as_bytes().eq_ignore_ascii_case(bytes));
        assert_eq!(text.parse(), Ok(digest));
    }
}

/// Asserts that the blocks of a valid layout tile the file.
fn layout(layout: &Layout) {
    assert!(layout.is_sound());
    let blocks = layout.blocks().unwrap_or(MAX_BLOCKS);
    assert!(blocks <= MAX_BLOCKS);
    let near_end = blocks.saturating_sub(MAX_LOOKED_AT)..blocks;
    for index in (0..blocks.min(MAX_LOOKED_AT)).chain(near_end) {
        let range = layout.range_of(BlockIndex(index));
        assert!(range.start < range.end);
        assert!(range.end - range.start <= u64::from(layout.block_bytes()));
        assert_eq!(layout.block_at(range.start), Some(BlockIndex(index)));
        assert_eq!(layout.block_at(range.end - 1), Some(BlockIndex(index)));
        let next = layout.range_of(BlockIndex(index + 1)).start;
        assert_eq!(range.end, next);
    }
    if let Some(length) = layout.length() {
        assert_eq!(layout.range_of_run(&(0..blocks)).end, length);
        assert!(layout.range_of(BlockIndex(blocks)).is_empty());
    }
}

/// Every [`Meta`] in a message.
fn metas(message: &mut Message) -> Vec<&mut Meta> {
    fn of(lease: &mut Lease) -> Option<&mut Meta> {
        match &mut lease.extent {
            Extent::Probe => None,
            Extent::Blocks { meta, .. } | Extent::Validate { meta } => Some(meta),
        }
    }
    match message {
        Message::Register(m) => {
            let leases = m.leases.iter_mut().filter_map(of);
            m.meta.iter_mut().chain(leases).collect()
        }
        Message::Registered(m) => match &mut m.outcome {
            Outcome::Welcome { meta, lease, .. } => {
                let lease = lease.as_mut().and_then(of);
                meta.iter_mut().chain(lease).collect()
            }
            Outcome::Redirect { .. }
            | Outcome::NotYet
            | Outcome::Failed { .. }
            | Outcome::Report
            | Outcome::LeaseGone { .. }
            | Outcome::Busy => Vec::new(),
        },
        Message::LeaseReport(m) => m.meta.iter_mut().collect(),
        Message::CoordinatorState(m) => {
            let Some(table) = &mut m.table else {
                return Vec::new();
            };
            let leases = table.leases.iter_mut();
            let leases = leases.filter_map(|(_, lease, _)| of(lease));
            table.meta.iter_mut().chain(leases).collect()
        }
        Message::Hello(m) => m.meta.iter_mut().collect(),
        Message::Leave(_)
        | Message::CoordinatorProbe(_)
        | Message::Batches(_)
        | Message::Have(_)
        | Message::Offer(_)
        | Message::Want(_)
        | Message::Decline(_)
        | Message::Room(_)
        | Message::Cancel(_)
        | Message::Refuse(_)
        | Message::Bye(_)
        | Message::AskDigests(_)
        | Message::Border(_)
        | Message::ReadDetail(_)
        | Message::Inventory(_)
        | Message::InventoryNoted(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpora_pass() {
        dfnode_testkit::corpus::replay(&[
            ("tracker_message", message),
            ("tracker_holds", holds),
            ("tracker_names", names),
            ("tracker_machine", machine),
        ]);
    }
}
