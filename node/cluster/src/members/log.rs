//! Logs the hosts that come and go, and gives the node their names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::roster::{Host, Roster};
use crate::context::Context;

/// The pause in which changes are gathered.
const SETTLE: Duration = Duration::from_secs(1);
/// How long the line of a new member waits for the card with its name. Older releases have none.
const CARD_TIMEOUT: Duration = Duration::from_secs(20);
/// At most so many hosts get a line of their own in one period.
const MAX_LINES: usize = 20;
const PERIOD: Duration = Duration::from_mins(1);
/// The pause after a line that sums up further hosts, and the number of names in it.
const PAUSE_AFTER_SUM: Duration = Duration::from_secs(10);
const MAX_NAMES: usize = 5;

/// The live hosts as the log knows them.
struct LoggedHosts {
    me: PeerId,
    hosts: BTreeMap<PeerId, Host>,
    /// The new members whose line waits for their card, and since when.
    unnamed: BTreeMap<PeerId, Instant>,
    /// When the period began, and how many lines it has left.
    period: (Instant, usize),
}

/// The changes since the last lines.
struct Changes {
    came: Vec<Host>,
    went: Vec<Host>,
    /// Whether they are too many for a line each.
    is_summed: bool,
}

pub(super) fn start(cx: &Context, mut roster: watch::Receiver<Arc<Roster>>) {
    let names = roster.clone();
    let name_of = move |peer: &PeerId| names.borrow().get(peer).map(Host::name);
    cx.node.hooks().mesh().name_hosts(name_of);
    let mut logged = LoggedHosts::new(cx.node.peer());
    roster.mark_changed();
    cx.spawn(async move {
        while roster.changed().await.is_ok() {
            sleep(SETTLE).await;
            let current = Arc::clone(&roster.borrow_and_update());
            let changes = logged.follow(Instant::now(), &current);
            changes.log();
            if !logged.unnamed.is_empty() {
                roster.mark_changed();
            }
            if changes.is_summed {
                sleep(PAUSE_AFTER_SUM).await;
            }
        }
    });
}

impl LoggedHosts {
    fn new(me: PeerId) -> Self {
        Self {
            me,
            hosts: BTreeMap::new(),
            unnamed: BTreeMap::new(),
            period: (Instant::now(), MAX_LINES),
        }
    }

    fn follow(&mut self, now: Instant, roster: &Roster) -> Changes {
        let (mut before, mut came) = (std::mem::take(&mut self.hosts), Vec::new());
        let unnamed = std::mem::take(&mut self.unnamed);
        for host in roster.live().filter(|host| host.member.peer != self.me) {
            let peer = host.member.peer;
            let is_new = before.remove(&peer).is_none();
            match is_new
                .then_some(now)
                .or_else(|| unnamed.get(&peer).copied())
            {
                Some(since) if host.card.is_none() && now - since < CARD_TIMEOUT => {
                    self.unnamed.insert(peer, since);
                }
                Some(_) => came.push(host.clone()),
                None => {}
            }
            self.hosts.insert(peer, host.clone());
        }
        let latest = |host: Host| roster.get(&host.member.peer).cloned().unwrap_or(host);
        let went: Vec<_> = before.into_values().map(latest).collect();
        if now - self.period.0 >= PERIOD {
            self.period = (now, MAX_LINES);
        }
        let left = self.period.1.checked_sub(came.len() + went.len());
        self.period.1 = left.unwrap_or(self.period.1);
        Changes {
            came,
            went,
            is_summed: left.is_none(),
        }
    }
}

/// A member without a card may be the node of a download, which is meant to end.
const fn has_vanished(host: &Host) -> bool {
    host.card.is_some() && !host.has_left()
}

impl Changes {
    fn log(&self) {
        if self.is_summed {
            return self.log_sums();
        }
        let addr = |host: &Host| {
            host.member
                .addrs
                .first()
                .copied()
                .map(tracing::field::display)
        };
        for host in &self.went {
            if has_vanished(host) {
                warn!(host = %host.name(), addr = addr(host), "a host has stopped answering");
            } else if host.has_left() {
                info!(host = %host.name(), addr = addr(host), "a host has left");
            } else {
                info!(addr = addr(host), "a member has left or stopped answering");
            }
        }
        for host in &self.came {
            info!(host = %host.name(), addr = addr(host), "a host is up");
        }
    }

    fn log_sums(&self) {
        let some = |hosts: &[Host]| {
            let names = hosts.iter().take(MAX_NAMES).map(Host::name);
            names.collect::<Vec<_>>().join(",")
        };
        let (vanished, left): (Vec<_>, Vec<_>) = self.went.iter().cloned().partition(has_vanished);
        if !vanished.is_empty() {
            warn!(count = vanished.len(), among = %some(&vanished), "hosts have stopped answering");
        }
        if !left.is_empty() {
            info!(count = left.len(), among = %some(&left), "hosts have left");
        }
        if !self.came.is_empty() {
            info!(count = self.came.len(), among = %some(&self.came), "hosts are up");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::roster::example;

    #[test]
    fn a_new_member_waits_for_its_name() {
        let [me, late, old] = [0, 1, 2].map(|number| example(number, |_| {}));
        let (mut logged, began) = (LoggedHosts::new(me.0.peer), Instant::now());
        let mut came = |seconds, card| {
            let now = began + Duration::from_secs(seconds);
            let members = vec![me.clone(), (late.0.clone(), card), (old.0.clone(), None)];
            let changes = logged.follow(now, &Roster::default().next(now, members));
            changes.came.iter().map(Host::name).collect::<Vec<_>>()
        };
        assert!(came(0, None).is_empty());
        assert_eq!(came(5, late.1.clone()), ["h1.lan"]);
        assert_eq!(came(20, late.1.clone()), ["10.0.0.2"]);
        assert!(came(40, late.1.clone()).is_empty());
    }

    #[test]
    fn a_crowd_of_hosts_is_summed_up() {
        let mut logged = LoggedHosts::new(example(0, |_| {}).0.peer);
        let (began, mut roster) = (Instant::now(), Roster::default());
        let mut step = |seconds, count| {
            let now = began + Duration::from_secs(seconds);
            roster = roster.next(now, (0..count).map(|it| example(it, |_| {})).collect());
            let changes = logged.follow(now, &roster);
            (changes.came.len(), changes.went.len(), changes.is_summed)
        };
        assert_eq!(step(0, 16), (15, 0, false));
        assert_eq!(step(1, 200), (184, 0, true));
        assert_eq!(step(11, 196), (0, 4, false));
        assert_eq!(step(12, 198), (2, 0, true));
        assert_eq!(step(61, 190), (0, 8, false));
        assert_eq!(step(62, 190), (0, 0, false));
    }
}
