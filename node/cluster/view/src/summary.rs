//! What members are asked, and the reply that merges.
//!
//! A summary has sums, and lists of which a merge keeps the first rows. One for the overview has at most 56 kB, and any
//! other 200 kB; a node drops rows until that holds. A text has at most 400 bytes, and loses its control characters
//! when it is read.
//!
//! | question | rows | exact |
//! |---|---|---|
//! | overview | 32 problems, 8 downloads, 16 hosts that are down, 16 reports of distances | the sums; a row lacks the hosts whose own lists cut it |
//! | loads | one for each host of a page, which the asker takes from its roster | yes |
//! | content | the first names after a cursor | yes: a page ends where the shortest one does |
//! | downloads | those that have run longest, then the latest | as the overview |
//! | download | 48 hosts with a map of 96 slices | the sums, and the copies of each slice |

use dfnode_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::content::{self, Page, Query};
use crate::download_waves;
use crate::downloads::{self, BlockDistribution, Download, MAX_RUNS, State};
use crate::far_apart::{MAX_REPORTS, NearAndFarPeers};
use crate::hosts::{Cache, Host, Load};
use crate::problems::{self, Finding, MAX_PROBLEMS};
use crate::sanitized_text::{Names, Text, add, merge_rows};
use crate::traffic::{Rates, Savings, Span, Traffic};

/// The limit on one reply for the overview. The asking node gets at most [`FAN_OUT`](crate::query_tree::FAN_OUT) of them.
pub const MAX_OVERVIEW_BYTES: usize = 56_000;
/// The limit on any other reply. The transport takes 256 KiB.
const MAX_REPLY_BYTES: usize = 200_000;
/// The downloads that the overview shows.
pub const OVERVIEW_DOWNLOADS: usize = 8;
/// The limit on the waves of one file in a list.
const MAX_LISTED_WAVES: usize = 4;
/// The limit on the hosts that members report as down.
const MAX_DOWN: usize = 16;

/// What the members are asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// Health, savings, traffic and the first downloads.
    Overview {
        /// The history's span.
        span: Span,
        /// The number of its first step.
        first_step: u64,
    },
    /// The load of each host.
    Loads,
    /// A page of content.
    Content(Query),
    /// Running and recent downloads.
    Downloads {
        /// A part of their names.
        search: Text,
        /// Their state on a host.
        state: Option<State>,
        /// How many.
        limit: usize,
        /// The id of the folder, model, image or share whose files are wanted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        within: Option<Text>,
    },
    /// One download with its map.
    Download {
        /// Its id.
        id: Text,
        /// Its [alias](downloads::Subject::alias), because a layer may have come with several images.
        #[serde(default)]
        alias: Option<Text>,
    },
}

impl Question {
    /// How many rows its reply has.
    fn rows(&self) -> usize {
        match self {
            Self::Overview { .. } => MAX_PROBLEMS,
            Self::Loads => content::MAX_ROWS,
            Self::Content(query) => query.limit.clamp(1, content::MAX_ROWS),
            Self::Downloads { limit, .. } => (*limit).clamp(1, downloads::MAX_ROWS),
            Self::Download { .. } => MAX_RUNS,
        }
    }
}

/// What some hosts say. A question fills only its own parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The hosts that it covers.
    pub answered: u64,
    /// The members that did not answer.
    pub silent: Names,
    /// The hosts that went down last. The asking node may have started after that.
    pub down: Vec<Host>,
    /// What is wrong.
    pub findings: Vec<Finding>,
    /// What the first hosts that have far peers in their zones report.
    pub distances: Vec<NearAndFarPeers>,
    /// The caches.
    pub cache: Cache,
    /// The savings.
    pub savings: Savings,
    /// The traffic at present.
    pub rates: Rates,
    /// The history.
    pub traffic: Traffic,
    /// The load of each host.
    pub loads: Vec<(PeerId, Load)>,
    /// The content.
    pub content: Page,
    /// The running downloads.
    pub running: u64,
    /// Those of them that the asker may not see.
    pub private: u64,
    /// The first downloads.
    pub downloads: Vec<Download>,
    /// Whether further downloads were left out.
    pub has_more: bool,
    /// The hosts of one download.
    pub spread: BlockDistribution,
}

impl Summary {
    /// Adds a child's reply to this node's own summary.
    pub fn merge(&mut self, other: Self, question: &Question) {
        add(&mut self.answered, other.answered);
        self.silent.merge(other.silent);
        let first_seen = |one: &mut Host, other: Host| {
            one.down_since_unix_ms = one.down_since_unix_ms.min(other.down_since_unix_ms);
        };
        merge_rows(
            &mut self.down,
            other.down,
            |a, b| a.name.cmp(&b.name),
            first_seen,
        );
        problems::merge(&mut self.findings, other.findings);
        self.distances.extend(other.distances);
        self.distances.sort_unstable();
        self.cache.merge(other.cache);
        self.savings.merge(other.savings);
        self.rates.merge(other.rates);
        self.traffic.merge(&other.traffic);
        self.loads.extend(other.loads);
        self.content.merge(other.content);
        add(&mut self.running, other.running);
        add(&mut self.private, other.private);
        download_waves::merge(&mut self.downloads, other.downloads);
        self.has_more |= other.has_more;
        self.spread.merge(other.spread);
        self.cut_for(question);
    }

    /// Drops the rows that the question does not ask for.
    pub fn cut_for(&mut self, question: &Question) {
        self.cut(question, question.rows());
    }

    /// Drops rows until the summary is small enough to be sent.
    #[must_use]
    pub fn fitted(mut self, question: &Question) -> Self {
        let is_overview = matches!(question, Question::Overview { .. });
        let limit = if is_overview {
            MAX_OVERVIEW_BYTES
        } else {
            MAX_REPLY_BYTES
        };
        let mut rows = question.rows();
        loop {
            self.cut(question, rows);
            if rows == 0 || serde_json::to_vec(&self).is_ok_and(|bytes| bytes.len() <= limit) {
                return self;
            }
            rows /= 2;
        }
    }

    fn cut(&mut self, question: &Question, rows: usize) {
        let (files, each) = match question {
            Question::Downloads { .. } => (rows, MAX_LISTED_WAVES),
            Question::Download { .. } => (1, rows),
            Question::Overview { .. } | Question::Loads | Question::Content(_) => {
                (rows.min(OVERVIEW_DOWNLOADS), MAX_LISTED_WAVES)
            }
        };
        if let Question::Downloads {
            within: Some(_), ..
        } = question
        {
            // A failed file must not be lost among thousands of later ones.
            self.downloads.sort_by_key(|it| it.state);
        }
        self.has_more |= download_waves::cut(&mut self.downloads, files, each);
        self.down
            .sort_by_key(|host| std::cmp::Reverse(host.down_since_unix_ms));
        self.down.truncate(rows.min(MAX_DOWN));
        self.findings.truncate(rows);
        self.distances.truncate(rows.min(MAX_REPORTS));
        self.loads.truncate(rows);
        self.content.cut(rows);
        self.spread.runs.truncate(rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problems::ProblemKind;
    use crate::query_tree::FAN_OUT;

    #[test]
    fn the_longest_texts_still_fit_an_overview() {
        let question = Question::Overview {
            span: Span::Hour,
            first_step: 1,
        };
        let long = |number: usize| Text::from(format!("{number}{}", "\"".repeat(999)));
        let finding = |number| {
            let hosts = (0..9).map(long).collect();
            Finding::new(ProblemKind::Bypass, long(number), hosts)
        };
        let summary = Summary {
            findings: (0..99).map(finding).collect(),
            ..Summary::default()
        };
        let sent = serde_json::to_vec(&summary.fitted(&question)).unwrap();
        assert!(sent.len() > 20_000 && sent.len() * FAN_OUT < 1_000_000);
    }

    #[test]
    fn questions_keep_their_bytes_and_replies_may_grow() {
        let question = Question::Overview {
            span: Span::Day,
            first_step: 7,
        };
        assert_eq!(
            serde_json::to_string(&question).unwrap(),
            r#"{"overview":{"span":"day","first_step":7}}"#
        );
        let newer = r#"{"answered":18446744073709551615,"later":1}"#;
        let mut summary = Summary {
            answered: 1,
            ..Summary::default()
        };
        summary.merge(serde_json::from_str(newer).unwrap(), &question);
        assert_eq!(summary.answered, u64::MAX);
    }
}
