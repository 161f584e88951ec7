//! Asks the members before a user claims a name, so that no single clock decides who owns it.
//!
//! Before a host claims a name, it pulls the records of up to four members and reads their clocks. Unless most hosts
//! are up and agree, it adds 2^52 to the claim's time, so that the claim loses against a witnessed one in every
//! release. The next version asks again, and takes that mark off unless another user has claimed the name.

use std::time::Duration;

use dfnode_base::ambient::{seed, unix_millis};
use dfnode_gossip::PeerId;
use dfnode_source::share::Name;
use futures::future::join_all;
use tokio::time::timeout;

use crate::entries::share::{UNWITNESSED, claim};
use crate::jobs::{Jobs, ReadClock};
use crate::record::sync::pull_all;

/// How many members are asked, and how long each has to answer.
const MAX_ASKED: usize = 4;
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A member whose clock differs by more is no witness, because this host may take its entries for lapsed.
const MAX_SKEW_MS: u64 = 3_600_000;

/// Fetches the claims that members know, unless `name` has a witnessed one. Returns whether most hosts have answered.
pub(super) async fn is_witnessed(jobs: &Jobs, name: Option<&Name>) -> bool {
    let Some(name) = name else {
        return false;
    };
    let known = claim(&jobs.record.lock(), unix_millis(), name);
    if known.is_some_and(|it| it.owner.since < UNWITNESSED) {
        return false;
    }
    jobs.members.await_newcomers().await;
    let roster = jobs.members.roster();
    let mut peers = roster.others();
    // A host that has left for good is not on the other side of a partition.
    let down = roster
        .all()
        .filter(|it| it.down_since.is_some() && !it.has_left_for_good())
        .count();
    let are_most_up = peers.len() >= down;
    peers.sort_by_cached_key(|_| seed());
    peers.truncate(MAX_ASKED);
    let asks: Vec<_> = peers.iter().map(|peer| is_witness(jobs, *peer)).collect();
    let witnesses = join_all(asks).await.into_iter().filter(|it| *it).count();
    are_most_up && witnesses > 0 && witnesses * 2 >= peers.len()
}

async fn is_witness(jobs: &Jobs, peer: PeerId) -> bool {
    let roster = jobs.members.roster();
    let Some(host) = roster.get(&peer) else {
        return false;
    };
    let (is_pulled, clock) = tokio::join!(
        timeout(ASK_TIMEOUT, pull_all(&jobs.record, peer)),
        jobs.members.ask(host, ReadClock {}, ASK_TIMEOUT)
    );
    // Release 2059bc71 does not tell its time.
    is_pulled == Ok(true) && clock.is_none_or(|it| it.abs_diff(unix_millis()) < MAX_SKEW_MS)
}
