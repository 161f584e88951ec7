//! Fetches the [sets of labels](super::label_set) whose hashes the members' cards name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_node::ops::{OpError, Principal};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Members;
use super::label_set::LabelSet;
use super::roster::Host;

/// The limit on the sets in a reply, and on the members that are asked at once.
const MAX_SETS: usize = 8;
const MAX_ASKED: usize = 4;
const PAUSE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member for those of the sets with these hashes that it has.
#[derive(Serialize, Deserialize)]
pub(crate) struct PullLabels(Vec<String>);

pub(crate) async fn sets(
    members: Arc<Members>,
    _: Principal,
    PullLabels(hashes): PullLabels,
) -> Result<Vec<Arc<LabelSet>>, OpError> {
    let known = members.label_sets.borrow();
    let found = hashes.iter().take(MAX_SETS).filter_map(|it| known.get(it));
    Ok(found.cloned().collect())
}

pub(super) async fn follow(members: Arc<Members>) {
    let mut rosters = members.subscribe();
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        let mut hosts: Vec<_> = roster.live().collect();
        let is_missing = |hash: &String| !members.label_sets.borrow().contains_key(hash);
        hosts.retain(|host| host.label_hash().is_some_and(is_missing));
        if hosts.is_empty() {
            // This cannot fail, because `members` has the sender.
            let _ = rosters.changed().await;
            continue;
        }
        // One host for each set, in an order that lets no silent host hold up the others.
        hosts.sort_by_cached_key(|_| seed());
        let mut seen = BTreeSet::new();
        hosts.retain(|host| seen.insert(host.label_hash().cloned()));
        let groups = hosts.chunks(hosts.len().div_ceil(MAX_ASKED).min(MAX_SETS));
        let asks: Vec<_> = groups
            .take(MAX_ASKED)
            .map(|it| pull(&members, it))
            .collect();
        join_all(asks).await;
        sleep(PAUSE).await;
    }
}

/// Asks the first of `hosts` for the sets of them all.
async fn pull(members: &Members, hosts: &[&Host]) {
    let hashes = hosts
        .iter()
        .filter_map(|it| it.label_hash())
        .cloned()
        .collect();
    let Some(sets) = members.ask(hosts[0], PullLabels(hashes), TIMEOUT).await else {
        return;
    };
    let valid = sets.into_iter().take(MAX_SETS).filter(|it| it.is_valid());
    let sets: BTreeMap<_, _> = valid.filter_map(|it| Some((it.hash()?, it))).collect();
    members.label_sets.send_modify(|known| known.extend(sets));
}
