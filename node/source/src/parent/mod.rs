//! Takes the bytes of a read from a node of another cluster, the *parent*.
//!
//! A parent only supplies bytes. Every read first asks the source for one byte with its caller's own request, and that
//! response alone names the version and authorizes the caller. The parent's bytes count only if it names the same
//! version. Whatever it does not deliver is read from the source.
//!
//! A child sends the parent no signed or host-local URL, and sends its token only over TLS or loopback. The parent
//! learns the asking node's id and the range, but no version id. For a layer that is not exported, the registry must
//! authorize each request. An exported layer is given only under the name of the registry from which it was pinned. A
//! parent sends at most 512 responses at once, and a child remembers 4096 files that its parent refused.

mod config;
pub mod protocol;
mod transfer;

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_base::{Warning, WarningKind};
use dfnode_gossip::PeerId;
use futures::future::join_all;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use url::Url;

use self::config::read_authorization;
pub use self::config::{ParentConfig, ParentUrl};
use self::protocol::FallbackReason;
pub(crate) use self::transfer::WantedVersion;
use crate::Redacted;
use crate::client::Client;

const BYPASSES: Metric = Metric::new(
    "parent_bypasses",
    "Reads that went to the source instead of a parent",
);
/// The interval between checks of a parent that works.
const CHECK_PERIOD: Duration = Duration::from_mins(1);
/// The delay before a parent that has failed is checked again. No read waits for it meanwhile.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(2), CHECK_PERIOD);
/// How long a refused file is not asked for again.
const REFUSAL_TTL: Duration = Duration::from_mins(1);
/// The number of refused files that are remembered.
const MAX_REFUSALS: usize = 4096;
/// The beginning of every warning about a parent.
const WARNING_PREFIX: &str = "the parent ";

/// A node's parents, and what it knows about them.
#[derive(Debug)]
pub struct Parents {
    nodes: Vec<Parent>,
    config: Mutex<ParentConfig>,
    client: Client,
    me: PeerId,
    metrics: Metrics,
    /// The refused files by the hash of their URL.
    refusals: Mutex<BTreeMap<[u8; 32], (FallbackReason, Instant)>>,
}

#[derive(Debug)]
struct Parent {
    url: ParentUrl,
    /// Why reads do not ask it at present.
    failure: watch::Sender<Option<Failure>>,
}

/// Why a parent does not deliver.
#[derive(Debug, Clone)]
struct Failure {
    reason: FallbackReason,
    /// The rest of a sentence whose subject is the parent.
    what: String,
}

impl Parents {
    pub(crate) fn new(config: &ParentConfig, client: Client, me: PeerId, metrics: Metrics) -> Self {
        let nodes = config.urls.iter().map(|url| Parent {
            url: url.clone(),
            failure: watch::Sender::new(None),
        });
        Self {
            nodes: nodes.collect(),
            config: Mutex::new(config.clone()),
            client,
            me,
            metrics,
            refusals: Mutex::default(),
        }
    }

    /// Checks the parents from now on. Only a check ends a parent's failure.
    #[dfnode_base::compiled_once]
    pub async fn keep_checking(&self) {
        join_all(self.nodes.iter().map(|it| self.keep_checking_one(it))).await;
    }

    async fn keep_checking_one(&self, parent: &Parent) {
        let (mut failure, mut failures) = (parent.failure.subscribe(), 0_u32);
        loop {
            let file = self.config.lock().token_file.clone();
            if let Ok(Ok(value)) = spawn_blocking(move || read_authorization(&file)).await {
                self.config.lock().authorization = value;
            }
            parent.set_failure(self.check(parent).await.err());
            let fails = failure.wait_for(Option::is_some);
            if timeout(CHECK_PERIOD, fails).await.is_ok() {
                sleep(RECHECK.delay(failures)).await;
                failures = failures.saturating_add(1);
            } else {
                failures = 0;
            }
        }
    }

    /// One warning for each parent that reads do not ask at present.
    pub fn warnings(&self) -> Vec<Warning> {
        self.nodes.iter().filter_map(Parent::warning).collect()
    }

    /// Whether it is worth asking for `url`. If not, the read is counted as a bypass.
    pub(crate) fn may_have(&self, url: &Url) -> bool {
        let refusal = self.refusals.lock().get(&key_of(url)).copied();
        let refusal = refusal.filter(|(_, since)| since.elapsed() < REFUSAL_TTL);
        let reason = refusal
            .map(|(reason, _)| reason)
            .or_else(|| self.why_all_fail());
        reason.inspect(|reason| self.count(*reason)).is_none()
    }

    /// The reason of the first parent, if none works.
    fn why_all_fail(&self) -> Option<FallbackReason> {
        let failures: Option<Vec<_>> = self.nodes.iter().map(Parent::failure).collect();
        Some(failures?.first()?.reason)
    }

    /// Counts a read that goes to the source.
    pub(crate) fn count(&self, reason: FallbackReason) {
        self.metrics.add(BYPASSES, &[("reason", reason.name())], 1);
    }

    /// Counts a read that goes to the source, and sends further reads of `url` there for a while.
    pub(crate) fn avoid(&self, url: &Url, reason: FallbackReason) {
        info!(url = %Redacted(url), reason = reason.name(), "the parent does not supply this file; reading the source");
        self.count(reason);
        let mut refusals = self.refusals.lock();
        if refusals.len() >= MAX_REFUSALS {
            refusals.pop_first();
        }
        refusals.insert(key_of(url), (reason, Instant::now()));
    }

    fn authorization(&self) -> HeaderValue {
        self.config.lock().authorization.clone()
    }
}

impl Parent {
    fn failure(&self) -> Option<Failure> {
        self.failure.borrow().clone()
    }

    fn set_failure(&self, failure: Option<Failure>) {
        let reason = failure.as_ref().map(|it| it.reason);
        if self.failure.send_replace(failure).map(|it| it.reason) == reason {
            return;
        }
        if let Some(warning) = self.warning() {
            warn!("{warning}");
        } else {
            info!(parent = %self.url, "the parent is back");
        }
    }

    fn warning(&self) -> Option<Warning> {
        let Failure { reason, what } = self.failure()?;
        let remedy = if reason == FallbackReason::Token {
            "put a token of `dfnode access grant NAME --role viewer` from its cluster into --parent-token-file"
        } else if reason == FallbackReason::OwnCluster {
            "name nodes of another cluster with --parent"
        } else {
            "check that it runs, that its --status address is reachable, and that --cacert has its certificate"
        };
        Some(Warning {
            kind: WarningKind::Other,
            problem: format!("{WARNING_PREFIX}{} is not used: it {what}", self.url),
            remedy: remedy.to_owned(),
        })
    }
}

/// Whether a node's warning is about one of its parents.
pub fn is_about_a_parent(warning: &Warning) -> bool {
    warning.problem.starts_with(WARNING_PREFIX)
}

fn key_of(url: &Url) -> [u8; 32] {
    blake3::hash(url.as_str().as_bytes()).into()
}
