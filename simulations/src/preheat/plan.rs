//! Parameters and results of a pull beside a preheat.

/// All hosts preheat some files, which only the first host reads. Meanwhile all of them pull another file.
#[derive(Debug, Clone, Copy)]
pub struct Preheat {
    /// Number of hosts.
    pub nodes: usize,
    /// Number of preheated files, which may be 0.
    pub files: usize,
    /// The length of each.
    pub file_bytes: u64,
    /// The length of the pulled file, if there is a pull.
    pub pull_bytes: Option<u64>,
    /// Whether the preheat's callers are background.
    pub has_priorities: bool,
    /// Whether every host may read the files from the source, as in the download of a folder.
    pub all_read: bool,
    /// Whether the run goes on after the pull until the preheat has ended.
    pub awaits_preheat: bool,
    /// The random seed.
    pub seed: u64,
}

/// The results of a [`Preheat`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PreheatReport {
    /// The seconds within which 99 % of the hosts had pulled.
    pub pull_p99_s: f64,
    /// The preheat's fraction of all hosts' downlinks, until the first host had pulled.
    pub preheat_share: f64,
    /// The fraction of the preheat's bytes that had arrived when the last host had pulled.
    pub preheat_progress: f64,
    /// The seconds until every host had every preheated file, if the run went so far.
    pub preheat_s: Option<f64>,
    /// The bytes that the source sent, divided by those of all files.
    pub copies: f64,
    /// Failed and unfinished downloads, and broken rules.
    pub violations: Vec<String>,
}
