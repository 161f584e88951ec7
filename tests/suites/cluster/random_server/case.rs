//! One case: a file, the usual behaviour of its server, and the downloads. Two numbers determine all of it.

use std::ops::Range;

use dfnode_tests::files::noise;
use dfnode_tracker::Rng;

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
    pub(crate) fn rng(self, purpose: u64) -> Rng {
        let mut rng = Rng::new(self.seed);
        let mixed = rng.below(u64::MAX) ^ self.number;
        let mixed = Rng::new(mixed).below(u64::MAX) ^ purpose;
        Rng::new(mixed)
    }

    /// Derives the properties from the case's numbers.
    pub(crate) fn plan(self) -> Plan {
        let mut rng = self.rng(u64::MAX);
        let bytes = match rng.below(60) {
            0 => rng.below(BIG_BYTES),
            1..=6 => *rng.pick(&EDGES),
            _ => rng.below(SMALL_BYTES),
        };
        let bytes = usize::try_from(bytes).unwrap();
        let tag = *rng.pick(&[
            Tag::Strong,
            Tag::Strong,
            Tag::Strong,
            Tag::Weak,
            Tag::Date,
            Tag::None,
        ]);
        let changes = tag == Tag::Strong && rng.below(4) == 0;
        let node = rng.index(2);
        let nodes = match rng.below(8) {
            0 | 1 => vec![0, 1],
            2 => vec![node, node],
            3 => vec![0, 1, 0],
            _ => vec![node],
        };
        let part = (bytes > 0 && rng.below(8) == 0).then(|| {
            let start = rng.index(bytes);
            start..start + 1 + rng.index(bytes - start)
        });
        Plan {
            bytes,
            tag,
            ranges: rng.below(6) > 0,
            odd: *rng.pick(&[0, 5, 20, 50]),
            changes_at: changes.then(|| 1 + rng.below(4)),
            at_once: rng.below(3) > 0,
            nodes,
            knows_digest: part.is_none() && !changes && rng.below(6) == 0,
            part,
        }
    }

    /// The file in its first (0) or second (1) version. Both have the same length in half of the cases.
    pub(crate) fn content(self, plan: &Plan, version: u64) -> Vec<u8> {
        let mut rng = self.rng(u64::MAX - 1 - version);
        let is_longer = version > 0 && rng.below(2) == 0;
        let bytes = plan.bytes + if is_longer { rng.index(1000) } else { 0 };
        noise(rng.below(u64::MAX), bytes)
    }
}
