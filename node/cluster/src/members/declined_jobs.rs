//! The jobs that members decline.
//!
//! A card has room for [`MAX_DECLINED`] ids. A host that declines more puts a *mark* in the last place: a hash of all
//! of them, which is above every job's id. Members ask for the whole list when that changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_node::ops::{OpError, Principal};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Members;
use super::roster::{Host, MAX_DECLINED};

const FIRST_MARK: u32 = 1 << 31;
/// The limit on a whole list.
/// A host stays chosen for further jobs that it would decline, and those become `short`.
const MAX_LISTED: usize = 8192;
/// How many members are asked at once. Each of them adds `PAUSE_PER_MEMBER` to the pause that follows.
const MAX_ASKED: usize = 8;
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member for all the jobs that it declines.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListDeclined {}

pub(crate) async fn list(
    members: Arc<Members>,
    _: Principal,
    _: ListDeclined,
) -> Result<BTreeSet<u32>, OpError> {
    Ok(members
        .declined
        .borrow()
        .iter()
        .copied()
        .take(MAX_LISTED)
        .collect())
}

/// What a card says of these jobs.
pub(super) fn for_card(all: &BTreeSet<u32>) -> BTreeSet<u32> {
    if all.len() <= MAX_DECLINED {
        return all.clone();
    }
    all.iter()
        .copied()
        .take(MAX_DECLINED - 1)
        .chain([hash(all)])
        .collect()
}

fn hash(all: &BTreeSet<u32>) -> u32 {
    let bytes: Vec<_> = all
        .iter()
        .take(MAX_LISTED)
        .flat_map(|id| id.to_le_bytes())
        .collect();
    let hash = blake3::hash(&bytes);
    FIRST_MARK | u32::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

fn mark_of(host: &Host) -> Option<u32> {
    host.card
        .as_ref()?
        .declined
        .last()
        .copied()
        .filter(|it| *it >= FIRST_MARK)
}

/// Keeps the whole lists of the members that have a mark.
pub(super) async fn follow(members: Arc<Members>) {
    let mut rosters = members.subscribe();
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        let mut lists = members.long_lists.borrow().clone();
        lists.retain(|peer, _| roster.get(peer).and_then(mark_of).is_some());
        let is_stale =
            |host: &&Host| mark_of(host) != lists.get(&host.member.peer).map(|it| hash(it));
        let mut stale: Vec<_> = roster.live().filter(is_stale).collect();
        stale.sort_by_cached_key(|_| seed());
        stale.truncate(MAX_ASKED);
        let asks: Vec<_> = stale
            .iter()
            .map(|it| members.ask(it, ListDeclined {}, TIMEOUT))
            .collect();
        for (list, host) in join_all(asks).await.into_iter().zip(&stale) {
            let list = list.filter(|it| it.len() <= MAX_LISTED);
            lists.extend(list.map(|it| (host.member.peer, Arc::new(it))));
        }
        members
            .long_lists
            .send_if_modified(|known| std::mem::replace(known, lists) != *known);
        if stale.is_empty() {
            // This cannot fail, because `members` has the sender.
            let _ = rosters.changed().await;
        }
        sleep(PAUSE_PER_MEMBER * u32::try_from(stale.len()).unwrap_or(0)).await;
    }
}
