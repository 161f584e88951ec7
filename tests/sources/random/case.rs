//! One case: a file, the usual behaviour of its server, and the downloads. Two numbers determine all of it.

use std::ops::Range;

use crate::dice::Dice;
use crate::files::noise;

/// Sizes around the boundaries of a block (64 KiB) and of the first range (4 MiB).
const EDGES: [u64; 9] = [
    0, 1, 2, 65_535, 65_536, 65_537, 4_194_303, 4_194_304, 4_194_305,
];
/// The size limit of small files.
const SMALL_BYTES: u64 = 200_000;
/// The size limit of big files, which may exceed the first range.
const BIG_BYTES: u64 = 9_000_000;

/// The validator that the server sends. It is always true: an equal strong tag means equal bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    Strong,
    Weak,
    Date,
    None,
}

/// A case, by its numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    pub(crate) number: u64,
}

/// The properties of a case.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    bytes: usize,
    pub(crate) tag: Tag,
    /// The server supports range requests.
    pub(crate) ranges: bool,
    /// The percentage of responses that misbehave.
    pub(crate) odd: u64,
    /// The number of the first response with the second version. Only set with strong tags.
    pub(crate) changes_at: Option<u64>,
    /// The node that each download runs on.
    pub(crate) nodes: Vec<usize>,
    /// Start all downloads at once instead of one after the other.
    pub(crate) at_once: bool,
    /// The part that is requested.
    pub(crate) part: Option<Range<usize>>,
    /// Pass the file's digest with the request.
    pub(crate) knows_digest: bool,
}

impl Case {
    /// Returns this case's random generator for `purpose`.
    pub(crate) fn dice(self, purpose: u64) -> Dice {
        let mut dice = Dice::new(self.seed);
        let mixed = dice.roll(u64::MAX) ^ self.number;
        let mixed = Dice::new(mixed).roll(u64::MAX) ^ purpose;
        Dice::new(mixed)
    }

    /// Derives the properties from the case's numbers.
    pub(crate) fn plan(self) -> Plan {
        let mut dice = self.dice(u64::MAX);
        let bytes = match dice.roll(60) {
            0 => dice.roll(BIG_BYTES),
            1..=6 => *dice.pick(&EDGES),
            _ => dice.roll(SMALL_BYTES),
        };
        let bytes = usize::try_from(bytes).unwrap();
        let tag = *dice.pick(&[
            Tag::Strong,
            Tag::Strong,
            Tag::Strong,
            Tag::Weak,
            Tag::Date,
            Tag::None,
        ]);
        let changes = tag == Tag::Strong && dice.roll(4) == 0;
        let node = dice.place(2);
        let nodes = match dice.roll(8) {
            0 | 1 => vec![0, 1],
            2 => vec![node, node],
            3 => vec![0, 1, 0],
            _ => vec![node],
        };
        let part = (bytes > 0 && dice.roll(8) == 0).then(|| {
            let start = dice.place(bytes);
            start..start + 1 + dice.place(bytes - start)
        });
        Plan {
            bytes,
            tag,
            ranges: dice.roll(6) > 0,
            odd: *dice.pick(&[0, 5, 20, 50]),
            changes_at: changes.then(|| 1 + dice.roll(4)),
            at_once: dice.roll(3) > 0,
            nodes,
            knows_digest: part.is_none() && !changes && dice.roll(6) == 0,
            part,
        }
    }

    /// The file in its first (0) or second (1) version. Both have the same length in half of the cases.
    pub(crate) fn content(self, plan: &Plan, version: u64) -> Vec<u8> {
        let mut dice = self.dice(u64::MAX - 1 - version);
        let is_longer = version > 0 && dice.roll(2) == 0;
        let bytes = plan.bytes + if is_longer { dice.place(1000) } else { 0 };
        noise(dice.roll(u64::MAX), bytes)
    }
}
