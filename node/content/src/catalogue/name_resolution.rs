//! The rule for names. It reads no clock and does no I/O.
//!
//! While its source is down, a tag, branch or folder means its latest version of which the cluster has every file that the
//! caller wants, but none from before its oldest pin. If there is no such version, it means the latest. A blocked
//! version counts only if all are blocked.

#[cfg(test)]
mod model_check;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::stale_if_error::{OlderVersionReason, StaleResolution};

/// What a job adds to its number. A host that is cut off never counts that far, so only a host that knew of the job can
/// outrank it.
pub(crate) const JOB_STEP: u64 = 1 << 24;
/// How many versions of a name a host remembers, beside those of jobs.
const MAX_REMEMBERED: usize = 8;

/// Says that a source has named a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VersionClaim {
    pub(crate) version: String,
    /// It is higher than that of every other version that its writer knew of.
    pub(crate) number: u64,
    pub(crate) is_pinned: bool,
}

impl VersionClaim {
    /// The claim of a host that has just seen `version`, and knows of these claims.
    pub(crate) fn after(known: &[Self], version: &str) -> Self {
        let least = |it: &Self| it.number.saturating_add(u64::from(it.version != version));
        Self {
            version: version.to_owned(),
            number: known.iter().map(least).fold(1, u64::max),
            is_pinned: false,
        }
    }
}

/// Each version once, the latest first. Of equal numbers the pinned one counts as later, and then the higher version.
pub(crate) fn in_order(claims: &[VersionClaim]) -> Vec<VersionClaim> {
    let mut versions = BTreeMap::<_, VersionClaim>::new();
    for claim in claims {
        let merged = versions
            .entry(&claim.version)
            .or_insert_with(|| claim.clone());
        merged.number = merged.number.max(claim.number);
        merged.is_pinned |= claim.is_pinned;
    }
    let mut all: Vec<_> = versions.into_values().rev().collect();
    all.sort_by_key(|it| Reverse((it.number, it.is_pinned)));
    all
}

/// The versions that a name may mean, the latest first.
pub(crate) fn candidates(claims: &[VersionClaim]) -> Vec<VersionClaim> {
    let mut all = in_order(claims);
    let pins: Vec<_> = claims.iter().filter(|it| it.is_pinned).cloned().collect();
    if let Some(oldest) = in_order(&pins).last() {
        all.retain(|it| it.is_pinned || it.number > oldest.number);
    }
    all
}

/// The claims that a host keeps: the latest ones, and the version that the name has `meant` so far.
pub(crate) fn remembered(claims: &[VersionClaim], meant: Option<&str>) -> Vec<VersionClaim> {
    let mut all = in_order(claims);
    if let Some(at @ MAX_REMEMBERED..) = all.iter().position(|it| Some(&*it.version) == meant) {
        all.swap(at, MAX_REMEMBERED - 1);
    }
    all.truncate(MAX_REMEMBERED);
    all
}

/// Decides what a name means. The caller examines one version after the other, for as long as it is asked to.
pub(crate) struct VersionChooser {
    pub(crate) candidates: Vec<VersionClaim>,
    lacking: Vec<Option<usize>>,
    /// The latest version, if a block has taken it from the candidates.
    blocked: Option<String>,
}

impl VersionChooser {
    pub(crate) fn among(claims: &[VersionClaim]) -> Self {
        Self {
            candidates: candidates(claims),
            lacking: Vec::new(),
            blocked: None,
        }
    }

    /// Leaves out the blocked versions. If none would remain, all stay, so that the caller is told of the block.
    pub(crate) fn without(mut self, is_blocked: impl Fn(&str) -> bool) -> Self {
        let mut allowed = self.candidates.clone();
        allowed.retain(|it| !is_blocked(&it.version));
        if let Some(first) = allowed.first() {
            let latest = &self.candidates[0];
            self.blocked = (first != latest).then(|| latest.version.clone());
            self.candidates = allowed;
        }
        self
    }

    /// The version to examine next, unless the answer is clear.
    pub(crate) fn open(&self) -> Option<&VersionClaim> {
        if self.candidates.len() == 1 || self.lacking.contains(&Some(0)) {
            return None;
        }
        self.candidates.get(self.lacking.len())
    }

    /// Takes the number of wanted files that the cluster lacks of the open version, or `None` if its files are unknown.
    pub(crate) fn tell(&mut self, lacking: Option<usize>) {
        self.lacking.push(lacking);
    }

    pub(crate) fn meaning(&self, name: String) -> Option<StaleResolution> {
        let whole = self.lacking.iter().position(|it| *it == Some(0));
        let listed = self.lacking.iter().position(Option::is_some);
        let at = whole.or(listed).unwrap_or(0);
        let chosen = self.candidates.get(at)?;
        let incomplete = (at > 0).then(|| self.candidates[0].version.clone());
        let passed_over = self.blocked.clone().or(incomplete);
        Some(StaleResolution {
            name,
            version: chosen.version.clone(),
            is_pinned: chosen.is_pinned,
            binds_files: false,
            may_be_outdated: passed_over.is_some(),
            passed_over,
            obstacle: match self.lacking.first() {
                _ if self.blocked.is_some() => OlderVersionReason::Blocked,
                Some(Some(count)) => OlderVersionReason::Lacks(*count),
                Some(None) | None => OlderVersionReason::Unlisted,
            },
        })
    }
}

/// What the cluster has of some paths of one version. A path that the version is known not to have is in neither set.
#[derive(Debug, Default)]
pub(crate) struct Availability {
    pub(crate) available: BTreeSet<String>,
    pub(crate) lacking: BTreeSet<String>,
    /// The length of the available files.
    pub(crate) bytes: u64,
    /// The files that a pin has promised, whether or not a holder has answered.
    pub(crate) pinned: BTreeSet<String>,
}

/// How many files each version lacks for a caller that does not say what it wants. It is taken to want what was enough
/// before: the files that the cluster has of the pinned version, or else of the fullest.
pub(crate) fn lacking_of_usual(latest_first: &[Availability]) -> Vec<usize> {
    let rank = |it: &&Availability| (!it.pinned.is_empty(), it.lacking.is_empty(), it.bytes);
    let Some(usual) = latest_first.iter().max_by_key(rank) else {
        return Vec::new();
    };
    let enough = &usual.available | &usual.pinned;
    let unwanted = &usual.lacking - &enough;
    let lacking = |stock: &Availability| {
        // New files are wanted too if all files were, or if they may have taken the place of wanted ones.
        if std::ptr::eq(stock, usual) || !unwanted.is_empty() && enough.is_subset(&stock.available)
        {
            return 0;
        }
        stock.lacking.difference(&unwanted).count()
    };
    latest_first.iter().map(lacking).collect()
}

/// Whether a file only describes its model, so that no program needs it without asking for it.
pub(crate) fn is_description(path: &str) -> bool {
    const STEMS: [&str; 6] = ["", "readme", "license", "licence", "notice", "copying"];
    const ENDINGS: [&str; 7] = ["md", "pdf", "png", "jpg", "jpeg", "gif", "svg"];
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    let (stem, ending) = name.rsplit_once('.').unwrap_or((&name, ""));
    STEMS.contains(&stem) || ENDINGS.contains(&ending)
}
