//! Drives the record's [`Spreader`]: sends and receives its hints, and pulls pages from members.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{self, Clock};
use dfnode_base::blocking::spawn_blocking;
use dfnode_gossip::PeerId;
use dfnode_node::ops::{OpError, Principal};
use dfnode_node::{Warning, WarningKind};
use dfnode_record::{BudgetCategory, HashHint, Output, PullReply, PullRequest, Spreader};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::sleep_until;

use super::RecordStore;
use super::lists::ReferencedLists;
use super::store::remedy;

const PULL_TIMEOUT: Duration = Duration::from_secs(10);
/// More pages than a full record has.
const MAX_PAGES: usize = 2048;

/// Asks a member for the entries that differ.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullRecord(PullRequest);

pub(crate) async fn page(
    record: Arc<RecordStore>,
    _: Principal,
    PullRecord(pull): PullRecord,
) -> Result<PullReply, OpError> {
    Ok(record.lock().page(&pull))
}

pub(super) async fn run(record: Arc<RecordStore>) {
    let mesh = record.cx.node.hooks().mesh();
    let (mut changes, mut rosters) = (record.subscribe(), record.members.subscribe());
    let mut config = record.cx.config.subscribe();
    let mut spreader = Spreader::new(Clock::now(), &record.lock(), ambient::seed());
    let (mut members, mut pulls) = (record.members.roster().others(), FuturesUnordered::new());
    loop {
        tokio::select! {
            _ = changes.changed() => spreader.handle_record(Clock::now(), &record.lock()),
            _ = config.changed() => spreader.handle_new_admins(Clock::now(), &record.lock()),
            _ = rosters.changed() => {
                let before = std::mem::replace(&mut members, record.members.roster().others());
                if members.iter().any(|peer| before.binary_search(peer).is_err()) {
                    spreader.handle_new_members(Clock::now());
                }
            }
            Some((from, bytes)) = mesh.next_hint() => {
                if let Some(hint) = HashHint::decode(&bytes) {
                    spreader.handle_hint(Clock::now(), &record.lock(), from, hint);
                }
            }
            Some((from, page)) = pulls.next() => {
                spreader.handle_page(Clock::now(), &record.lock(), from, Option::as_ref(&page));
            }
            () = sleep_until(Clock::instant(spreader.poll_timeout())) => {
                if record.expire() {
                    spreader.handle_new_admins(Clock::now(), &record.lock());
                }
                spreader.handle_timeout(Clock::now(), &members);
            }
        }
        while let Some(output) = spreader.poll_output() {
            match output {
                Output::Hint(to, hint) => mesh.send_hint(to, hint.encode().into()).await,
                Output::Pull(from, pull) => {
                    let record = &record;
                    pulls.push(Box::pin(async move {
                        (from, pull_from(record, from, pull).await)
                    }));
                }
            }
        }
    }
}

/// Asks a member for a page, and applies it.
pub(crate) async fn pull_from(
    record: &Arc<RecordStore>,
    from: PeerId,
    pull: PullRequest,
) -> Option<PullReply> {
    let roster = record.members.roster();
    let host = roster.get(&from)?;
    let asking = record.members.ask(host, PullRecord(pull), PULL_TIMEOUT);
    let page = asking.await?;
    let (record, entries, sender) = (
        Arc::clone(record),
        page.entries.clone(),
        format!("member {}", host.name()),
    );
    // Checking a page's signatures takes milliseconds.
    spawn_blocking(move || record.apply(entries, &sender))
        .await
        .ok()?;
    Some(page)
}

/// Takes all that a member has. Returns whether it has sent everything.
pub(crate) async fn pull_all(record: &Arc<RecordStore>, from: PeerId) -> bool {
    let mut after = None;
    for _ in 0..MAX_PAGES {
        let pull = record.lock().pull(after);
        let Some(page) = pull_from(record, from, pull).await else {
            return false;
        };
        let Some(last) = page.entries.last() else {
            return true;
        };
        after = Some(last.body.key.clone());
    }
    false
}

/// The problems of this host's record.
pub(crate) fn warnings(record: &RecordStore) -> Vec<Warning> {
    let warning = |problem, remedy: &str| Warning {
        kind: WarningKind::Other,
        problem,
        remedy: remedy.to_owned(),
    };
    let dormant = record
        .lock()
        .dormant()
        .filter(|it| crate::entries::is_worth_adopting(it) && crate::entries::is_standing(it))
        .count();
    let dormant = (dormant > 0).then(|| {
        warning(
            format!("{dormant} of the cluster's pins, blocks, settings and roles have no effect here, because this host knows no role for their signer"),
            "give all hosts the same admin-key, and run `dfnode access adopt` with that key",
        )
    });
    let unsaved = record.failure.lock().clone().map(|error| {
        warning(
            format!("the cluster's record cannot be saved: {error}"),
            "make room in the data folder",
        )
    });
    let record = record.lock();
    let full = BudgetCategory::ALL
        .into_iter()
        .filter(|it| record.used(*it) > it.limit());
    let full = full.map(|budget| {
        let is_cut = record.used(budget) >= budget.capacity();
        let effect = if is_cut {
            "some may have no effect"
        } else {
            "takes no new ones"
        };
        warning(
            format!("the cluster's record has too many {budget}, and {effect}"),
            remedy(budget),
        )
    });
    let unlisted = (ReferencedLists::of(&record).left_out > 0).then(|| {
        warning(
            "the jobs and shares in the cluster's record have too many files, so the newest are not copied".to_owned(),
            "end some of those that `dfnode jobs` lists",
        )
    });
    [dormant, unsaved, unlisted]
        .into_iter()
        .flatten()
        .chain(full)
        .collect()
}
