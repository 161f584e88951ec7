//! Asks the members for the evidence that the [rule](super::release_rule) needs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{seed, unix_millis};
use dfnode_node::ops::{OpError, Principal};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::release_rule::{
    MAX_SUCCESSORS, MAX_WITNESSES, MemberReports, agreed_time, is_taken_over, majority,
};
use crate::jobs::Jobs;
use crate::jobs::placement::place;
use crate::jobs::status::survey;
use crate::members::roster::{Host, Roster};
use crate::record::sync::pull_all;

const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two questions whether the chosen hosts have a pin.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);

/// Asks a member for its time, in milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadClock {}

pub(crate) async fn read_clock(_: Arc<Jobs>, _: Principal, _: ReadClock) -> Result<u64, OpError> {
    Ok(unix_millis())
}

/// Some live daemons, and the number of all other daemons.
fn choose(roster: &Roster) -> (Vec<&Host>, usize) {
    let mut live = roster.others();
    let known = live.len() + roster.all().filter(|it| it.down_since.is_some()).count();
    live.sort_by_cached_key(|_| seed());
    let hosts = live
        .iter()
        .take(MAX_WITNESSES)
        .filter_map(|it| roster.get(it));
    (hosts.collect(), known)
}

/// The clocks of those of some members that answer within `limit`.
pub(super) async fn clocks(jobs: &Jobs, limit: Duration) -> Vec<u64> {
    let roster = jobs.members.roster();
    let (hosts, _) = choose(&roster);
    let asks: Vec<_> = hosts
        .into_iter()
        .map(|it| jobs.members.ask(it, ReadClock {}, limit))
        .collect();
    join_all(asks).await.into_iter().flatten().collect()
}

/// Asks for the members' clocks, and with `wants_entries` for their records. If it `may_be_alone`, a host that knows no
/// member lacks no entry.
pub(super) async fn hear(jobs: &Jobs, wants_entries: bool, may_be_alone: bool) -> MemberReports {
    let roster = jobs.members.roster();
    let ((hosts, known), mut pulled) = (choose(&roster), 0);
    if wants_entries {
        for host in hosts {
            pulled += usize::from(pull_all(&jobs.record, host.member.peer).await);
        }
    }
    MemberReports {
        unix_ms: agreed_time(clocks(jobs, CLOCK_TIMEOUT).await, known),
        is_caught_up: wants_entries && (pulled >= majority(known) || may_be_alone && known == 0),
    }
}

/// Returns when the chosen hosts have a pin, but not before `earliest`, when this host knows its members.
pub(super) async fn wait_for_successors(jobs: &Jobs, id: u32, earliest: Instant) {
    sleep_until(earliest).await;
    loop {
        if let Some(job) = jobs.get(id) {
            let (roster, mut replies) = (jobs.members.roster(), Vec::new());
            let placement = place(id, &job.spec, job.asking_host, &roster, Instant::now());
            for host in placement.chosen.iter().take(MAX_SUCCESSORS) {
                replies.push(survey::ask_one(jobs, host, id).await);
            }
            if is_taken_over(&placement, &replies) {
                return;
            }
        }
        sleep(HANDOVER_PAUSE).await;
    }
}
