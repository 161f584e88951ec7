//! Drives the record's [`Spreader`]: sends and receives its hints, and pulls pages from members.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{self, Clock, unix_millis};
use dfnode_gossip::PeerId;
use dfnode_node::ops::{Operation, Right};
use dfnode_node::{Warning, WarningKind};
use dfnode_record::{Hint, Output, Page, Pull, Spreader};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use crate::context::{Shared, lock};

const PULL_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a member for the entries that differ.
#[derive(Debug, Serialize, Deserialize)]
struct PullRecord(Pull);

impl Operation for PullRecord {
    const NAME: &'static str = "pull-record";
    const RIGHT: Right = Right::Member;
    type Reply = Page;
}

pub(crate) fn start(shared: &Arc<Shared>) {
    crate::commands::offer(shared, |shared, _, PullRecord(pull)| async move {
        Ok(shared.record().page(&pull))
    });
    shared.spawn(run(Arc::clone(shared)));
}

async fn run(shared: Arc<Shared>) {
    let hooks = shared.node.hooks();
    let (mut changes, mut rosters) = (shared.changes.subscribe(), shared.roster.subscribe());
    let mut config = shared.config.subscribe();
    let mut spreader = Spreader::new(Clock::now(), &shared.record(), ambient::seed());
    let (mut members, mut pulls) = (shared.roster().others(), FuturesUnordered::new());
    loop {
        tokio::select! {
            _ = changes.changed() => spreader.handle_record(Clock::now(), &shared.record()),
            _ = config.changed() => spreader.handle_new_admins(Clock::now(), &shared.record()),
            _ = rosters.changed() => {
                let before = std::mem::replace(&mut members, shared.roster().others());
                if members.iter().any(|peer| before.binary_search(peer).is_err()) {
                    spreader.handle_new_members(Clock::now());
                }
            }
            Some((from, bytes)) = hooks.next_hint() => {
                if let Some(hint) = Hint::decode(&bytes) {
                    spreader.handle_hint(Clock::now(), &shared.record(), from, hint);
                }
            }
            Some((from, page)) = pulls.next() => {
                spreader.handle_page(Clock::now(), &shared.record(), from, Option::as_ref(&page));
            }
            () = sleep_until(Clock::instant(spreader.poll_timeout())) => {
                if shared.record().expire(unix_millis()) {
                    shared.changes.send_replace(());
                }
                spreader.handle_timeout(Clock::now(), &members);
            }
        }
        while let Some(output) = spreader.poll_output() {
            match output {
                Output::Hint(to, hint) => hooks.send_hint(to, hint.encode().into()).await,
                Output::Pull(from, pull) => {
                    let shared = &shared;
                    pulls.push(Box::pin(async move {
                        (from, pull_from(shared, from, pull).await)
                    }));
                }
            }
        }
    }
}

/// Asks a member for a page, and applies it.
pub(crate) async fn pull_from(shared: &Arc<Shared>, from: PeerId, pull: Pull) -> Option<Page> {
    let roster = shared.roster();
    let host = roster.get(&from)?;
    let asking = shared
        .node
        .hooks()
        .ask(&host.member, PullRecord(pull), PULL_TIMEOUT);
    let page = asking.await.ok()?;
    let (shared, entries, sender) = (
        Arc::clone(shared),
        page.entries.clone(),
        format!("member {}", host.name()),
    );
    // Checking a page's signatures takes milliseconds.
    spawn_blocking(move || shared.apply(entries, &sender))
        .await
        .ok()?;
    Some(page)
}

/// The problems of this host's record.
pub(crate) fn warnings(shared: &Shared) -> Vec<Warning> {
    let warning = |problem, remedy: &str| Warning {
        kind: WarningKind::Other,
        problem,
        remedy: remedy.to_owned(),
    };
    let dormant = shared
        .record()
        .dormant()
        .filter(|it| crate::commands::access::is_worth_adopting(it))
        .count();
    let dormant = (dormant > 0).then(|| {
        warning(
            format!("{dormant} of the cluster's pins, blocks, settings and roles have no effect here, because this host knows no role for their signer"),
            "give all hosts the same admin-key, and run `dfnode access adopt` with that key",
        )
    });
    let unsaved = lock(&shared.file.failure).clone().map(|error| {
        warning(
            format!("the cluster's record cannot be saved: {error}"),
            "make room in the data folder",
        )
    });
    dormant.into_iter().chain(unsaved).collect()
}
