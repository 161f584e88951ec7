//! Running and recent downloads, summed over the hosts, and the map of one file's blocks.

use std::collections::BTreeMap;
use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::Kind;
use crate::sanitized_text::{Text, add};
use crate::traffic::{Origins, earliest};

/// The limit on the rows of a list.
pub const MAX_ROWS: usize = 100;
/// The number of slices in a map.
pub const CELLS: usize = 96;
/// The limit on the hosts that a map shows.
pub(crate) const MAX_RUNS: usize = 48;
/// The digit of a slice that a host has completely.
pub(crate) const FULL: u8 = 9;

/// What a download waits for.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    /// The coordinator has named neither an extent to read nor a peer.
    Lease,
    /// The source must confirm the version or authorize the caller.
    Validation,
    /// The host is reading the source.
    Source,
    /// Other hosts hold or are reading the missing blocks.
    Peers,
    /// The cache must free space, or the disk must catch up.
    Room,
    /// A rate limit, or the limit on concurrent downloads.
    Limit,
    /// A reason of a newer release.
    #[serde(other)]
    Unknown,
}

impl Wait {
    /// Completes the phrase "waiting for".
    pub const fn words(self) -> &'static str {
        match self {
            Self::Lease => "a lease",
            Self::Validation => "validation",
            Self::Source => "the source",
            Self::Peers => "peers",
            Self::Room => "the disk",
            Self::Limit => "a limit",
            Self::Unknown => "the node",
        }
    }
}

/// How a download stands. Of several hosts' states, the first here counts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// A caller or a job waits for it.
    Running,
    /// It has failed.
    Failed,
    /// The host has a part of the file, and no part in this download.
    Copying,
    /// The caller has everything.
    Done,
    /// The caller has left.
    Abandoned,
    /// The host has the file, and no part in this download.
    #[serde(other)]
    Holds,
}

impl State {
    /// The word that JSON has for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Copying => "copying",
            Self::Done => "done",
            Self::Abandoned => "abandoned",
            Self::Holds => "holds",
        }
    }
}

/// How far one host is, or the sum of several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// What the callers have.
    pub done_bytes: u64,
    /// What they want, or zero while that is unknown.
    pub wanted_bytes: u64,
    /// The files of a folder, model or image that the callers have.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub done_files: u64,
    /// Those that they want.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub wanted_files: u64,
    /// Whether they may come to want more files and bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_growing: bool,
    /// Where the bytes came from.
    pub bytes: Origins,
    /// Bytes a second: lately while it runs, and else on average.
    pub rates: Origins,
    /// When the first caller came.
    pub began_unix_ms: Option<u64>,
    /// When the last one ended, unless one still runs.
    pub ended_unix_ms: Option<u64>,
    /// How long the hosts have waited for each reason.
    pub waited_seconds: BTreeMap<Wait, u64>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Progress {
    /// Adds `other`.
    pub fn merge(&mut self, other: &Self) {
        add(&mut self.done_bytes, other.done_bytes);
        add(&mut self.wanted_bytes, other.wanted_bytes);
        add(&mut self.done_files, other.done_files);
        add(&mut self.wanted_files, other.wanted_files);
        self.is_growing |= other.is_growing;
        self.bytes.merge(other.bytes);
        match (self.ended_unix_ms, other.ended_unix_ms) {
            (Some(_), None) => self.rates = other.rates,
            (None, Some(_)) => {}
            (Some(_), Some(_)) | (None, None) => self.rates.merge(other.rates),
        }
        self.began_unix_ms = earliest(self.began_unix_ms, other.began_unix_ms);
        let ends = self.ended_unix_ms.zip(other.ended_unix_ms);
        self.ended_unix_ms = ends.map(|(one, other)| one.max(other));
        add_all(&mut self.waited_seconds, &other.waited_seconds);
    }
}

fn add_all(sums: &mut BTreeMap<Wait, u64>, more: &BTreeMap<Wait, u64>) {
    for (wait, count) in more {
        add(sums.entry(*wait).or_default(), *count);
    }
}

/// An error of a download, which it may have survived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Trouble {
    /// When it happened.
    pub unix_ms: u64,
    /// What happened.
    pub text: Text,
}

/// One host's part in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Run {
    /// The host's name.
    pub name: Text,
    /// How it stands.
    pub state: State,
    /// A digit for each slice of the file, from 0 for nothing to 9 for all of it. Empty if the cache has none of it. For
    /// several files, the slices fill from the left as they arrive.
    pub map: Text,
    /// How far it is.
    #[serde(flatten)]
    pub progress: Progress,
    /// The peers that it exchanges blocks with.
    pub peers: u64,
    /// What it waits for.
    pub waiting_for: Option<Wait>,
    /// The lowest rate limit that applies, in bytes a second.
    pub rate_limit: Option<u64>,
    /// Its last errors.
    pub errors: Vec<Trouble>,
}

impl Run {
    /// One without a map, a wait, a limit or an error.
    pub fn new(name: Text, state: State, progress: Progress) -> Self {
        Self {
            name,
            state,
            map: Text::default(),
            progress,
            peers: 0,
            waiting_for: None,
            rate_limit: None,
            errors: Vec::new(),
        }
    }
}

/// The hosts of a download, by its state there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunCounts {
    /// Where it runs.
    pub running: u64,
    /// Where it has succeeded.
    pub done: u64,
    /// Where it has failed.
    pub failed: u64,
}

/// What a download is of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    /// The id of its task, or one that stands for all its files.
    pub id: Text,
    /// Its URL without login and query, or its folder, model or image.
    pub name: Text,
    /// The layer or manifest of an image, or the number of a job's further names.
    pub part: Option<Text>,
    /// What it belongs to.
    pub kind: Kind,
    /// The source's host.
    pub server: Text,
    /// Whether it is read with credentials.
    pub is_private: bool,
    /// The length of the file, or of all files.
    pub length: Option<u64>,
    /// Whether it is a folder, model, image or share, which stands for the downloads of its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_files: bool,
    /// The most files that one host wants of it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub files: u64,
    /// The id of the folder, model, image or share with which this file was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<Text>,
}

impl Subject {
    /// The name with the part.
    pub fn title(&self) -> String {
        let part = self.part.as_ref().map(|part| format!(" {part}"));
        format!("{}{}", self.name, part.unwrap_or_default())
    }

    /// Whether `search` is a part of its title, or begins its id.
    pub fn matches(&self, search: &str) -> bool {
        /// Fewer digits are more likely a part of a name.
        const MIN_DIGITS: usize = 6;
        search.len() >= MIN_DIGITS && self.id.starts_with(search)
            || Text::from(self.title()).matches(search)
    }

    /// Stands for the name in a question to members that may not be told it. A member can still confirm a guess.
    pub fn alias(&self) -> Text {
        blake3::hash(format!("{} {}", self.id, self.name).as_bytes()).to_hex()[..32].into()
    }
}

/// The downloads of one file, folder, model or image that hosts have made together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Download {
    /// What it is of.
    #[serde(flatten)]
    pub subject: Subject,
    /// How it stands.
    pub state: State,
    /// The hosts.
    pub hosts: RunCounts,
    /// The sum of their progress.
    #[serde(flatten)]
    pub progress: Progress,
    /// How many of them wait for each reason.
    pub waiting_for: BTreeMap<Wait, u64>,
    /// What holds it up most.
    pub limit: Option<Wait>,
    /// The same in words.
    pub explanation: Text,
    /// An error of a host on which it has not succeeded.
    pub error: Option<Text>,
}

impl Download {
    /// The download of one host.
    pub fn of(subject: Subject, run: &Run) -> Self {
        let count = |state| u64::from(run.state == state);
        let error = run.errors.last().filter(|_| run.state <= State::Failed);
        Self {
            subject,
            state: run.state,
            hosts: RunCounts {
                running: count(State::Running),
                done: count(State::Done),
                failed: count(State::Failed),
            },
            progress: run.progress.clone(),
            waiting_for: run.waiting_for.iter().map(|wait| (*wait, 1)).collect(),
            limit: None,
            explanation: Text::default(),
            error: error.map(|error| error.text.clone()),
        }
    }

    /// Whether a caller has got the file's length or any of its bytes, which shows that it may read the file.
    pub const fn was_granted(&self) -> bool {
        self.hosts.done > 0 || self.progress.wanted_bytes > 0 || self.progress.done_bytes > 0
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.subject.length = self.subject.length.max(other.subject.length);
        self.subject.files = self.subject.files.max(other.subject.files);
        self.state = self.state.min(other.state);
        add(&mut self.hosts.running, other.hosts.running);
        add(&mut self.hosts.done, other.hosts.done);
        add(&mut self.hosts.failed, other.hosts.failed);
        self.progress.merge(&other.progress);
        add_all(&mut self.waiting_for, &other.waiting_for);
        self.error = self.error.take().or(other.error);
    }
}

/// The map of the byte ranges `held` in a file of this `length`.
pub fn map_of(held: &[Range<u64>], length: u64) -> Text {
    let bound = |cell: usize| u128::from(length) * cell as u128;
    let digit = |cell: usize| {
        // The unit is a part of a byte, so that all slices are equal.
        let (start, end, scale) = (bound(cell), bound(cell + 1), CELLS as u128);
        let overlaps = held.iter().map(|run| {
            let first = start.max(u128::from(run.start) * scale);
            end.min(u128::from(run.end) * scale).saturating_sub(first)
        });
        let sum: u128 = overlaps.sum();
        let ninths = (sum * u128::from(FULL))
            .checked_div(end - start)
            .unwrap_or(u128::MAX);
        let ninths = u8::try_from(ninths)
            .unwrap_or(FULL)
            .clamp(u8::from(sum > 0), FULL);
        char::from(b'0' + ninths)
    };
    (0..CELLS).map(digit).collect::<String>().into()
}

/// Where the blocks of one file are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockDistribution {
    /// The sum of all hosts' digits, for each slice.
    ninths: Vec<u64>,
    /// The hosts that have a part in the file.
    pub count: u64,
    /// The first of them, by state and name.
    pub runs: Vec<Run>,
}

impl BlockDistribution {
    /// The spread that consists of one host's run.
    pub fn of(run: Run) -> Self {
        let digits = run.map.bytes().map(|digit| digit.saturating_sub(b'0'));
        Self {
            ninths: digits.map(u64::from).collect(),
            count: 1,
            runs: vec![run],
        }
    }

    /// Leaves only the hosts' downloads, and nothing about their caches.
    pub fn hide_caches(&mut self) {
        self.ninths.clear();
        self.runs.retain(|run| run.progress.began_unix_ms.is_some());
        for run in &mut self.runs {
            run.map = Text::default();
        }
        self.count = self.runs.len() as u64;
    }

    /// The number of copies of each slice.
    pub fn copies(&self) -> Vec<f64> {
        let copies = |cell: usize| {
            let ninths = self.ninths.get(cell).copied().unwrap_or(0);
            let tenths = u32::try_from(ninths.saturating_mul(10) / u64::from(FULL));
            f64::from(tenths.unwrap_or(u32::MAX)) / 10.0
        };
        (0..CELLS).map(copies).collect()
    }

    pub(crate) fn merge(&mut self, other: Self) {
        if !other.ninths.is_empty() {
            self.ninths.resize(CELLS, 0);
        }
        let pairs = self.ninths.iter_mut().zip(other.ninths);
        pairs.for_each(|(sum, more)| add(sum, more));
        add(&mut self.count, other.count);
        self.runs.extend(other.runs);
        // Hosts that read the source come first: they are few, and their progress explains that of the others.
        let rank = |run: &Run| (run.state, run.progress.bytes.from_source == 0);
        self.runs
            .sort_by(|a, b| (rank(a), &a.name).cmp(&(rank(b), &b.name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_caches_look_like_empty_ones() {
        let mut refused = Run::new("a".into(), State::Failed, Progress::default());
        refused.progress.began_unix_ms = Some(1);
        let holder = Run::new("b".into(), State::Holds, Progress::default());
        let mut spread = BlockDistribution::default();
        for mut run in [refused.clone(), holder] {
            run.map = "9".repeat(CELLS).into();
            spread.merge(BlockDistribution::of(run));
        }
        spread.hide_caches();
        assert_eq!(spread, BlockDistribution::of(refused));
    }

    #[test]
    fn only_a_whole_slice_is_a_nine() {
        let map = map_of(&[0..1999, 3000..3001, 95_000..96_000], 96_000);
        assert_eq!(&*map, format!("9801{}9", "0".repeat(91)));
        for length in [0, 1, u64::MAX] {
            let whole = 0..length;
            assert_eq!(&*map_of(&[whole], length), "9".repeat(CELLS));
        }
    }
}
