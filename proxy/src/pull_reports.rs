//! The operations that tell which pulls came through the proxy: on this host, and on all hosts.

use std::cmp::Reverse;
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_content::upstream::{ListUnshared, Unshared};
use dfnode_node::Handle;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::pull_stats::PullRecord;
use crate::setup_warnings;

/// Maximum number of hosts and reasons that a reply lists as unshared. The most frequent are kept.
const MAX_UNSHARED: usize = 16;
/// How long a list waits for a review. A disk that hangs must not hide the losses.
const REVIEW_WAIT: Duration = Duration::from_millis(500);

/// What one host's proxy has seen. It names registries, but no repositories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HostPulls {
    /// The host's name.
    pub name: String,
    /// How long its proxy has run, or `None` if it has none.
    pub uptime: Option<Duration>,
    /// The pulls, the most recent first.
    pub pulls: Vec<PullRecord>,
    /// What went past the cluster, tunnels included.
    pub unshared: Vec<Unshared>,
}

/// Asks a node which pulls came through its proxy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowPulls;

/// Has a node ask all members the same.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SurveyPulls;

/// One member's part of the survey.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemberPulls;

/// Makes a node without a proxy take part in [`SurveyPulls`]. Otherwise it counts as too old.
pub fn answer_without_proxy(node: &Handle) {
    offer(node, || ready(HostPulls::default()));
}

/// Makes the node of `shared` report what that listener has seen.
pub(crate) fn answer_for(shared: &Arc<ProxyContext>) {
    let weak = Arc::downgrade(shared);
    shared.node.offer(move |_, _: ListUnshared| {
        let listing = losses(Weak::clone(&weak));
        async move { Ok(listing.await) }
    });
    let (pulls, weak) = (Arc::clone(&shared.pulls), Arc::downgrade(shared));
    let began = Instant::now();
    offer(&shared.node, move || {
        let (pulls, listing) = (pulls.list(), losses(Weak::clone(&weak)));
        async move {
            let mut unshared = listing.await;
            unshared.sort_by_key(|one| Reverse(one.count));
            unshared.truncate(MAX_UNSHARED);
            HostPulls {
                name: String::new(),
                uptime: Some(began.elapsed()),
                pulls,
                unshared,
            }
        }
    });
}

async fn losses(shared: Weak<ProxyContext>) -> Vec<Unshared> {
    let Some(shared) = shared.upgrade() else {
        return Vec::new();
    };
    // A review reads files, and every scrape of the metrics comes here.
    if shared
        .bypasses
        .has(|why| why == Bypass::NoAuthority || why.is_distrust())
    {
        let _ = timeout(REVIEW_WAIT, setup_warnings::review(&shared)).await;
    }
    shared.bypasses.unshared()
}

fn offer<F>(node: &Handle, seen: impl Fn() -> F + Clone + Send + Sync + 'static)
where
    F: Future<Output = HostPulls> + Send + 'static,
{
    let reply = move || {
        let (host, seen) = (rustix::system::uname(), seen());
        let name = host.nodename().to_string_lossy().into_owned();
        async move { Ok(HostPulls { name, ..seen.await }) }
    };
    let local = reply.clone();
    node.offer(move |_, ShowPulls| local());
    node.offer(move |_, MemberPulls| reply());
    node.offer_survey(|SurveyPulls| MemberPulls);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_reply_keeps_its_bytes() {
        let bytes = r#"{"name":"a","uptime":{"secs":9,"nanos":0},"pulls":[{"engine":"docker","registry":"r:443","age":{"secs":1,"nanos":0},"shared":2,"unshared":0,"why":null}],"unshared":[{"host":"r:443","reason":"range","why":"x","count":1}]}"#;
        let reply: HostPulls = serde_json::from_str(bytes).unwrap();
        assert_eq!(serde_json::to_string(&reply).unwrap(), bytes);
        assert_eq!(serde_json::to_string(&MemberPulls).unwrap(), "null");
    }
}
