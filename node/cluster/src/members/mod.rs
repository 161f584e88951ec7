//! Tells the members about this host, and keeps the `roster` of them current. `log` reports who comes and goes.

pub(crate) mod declined_jobs;
pub(crate) mod label_set;
pub(crate) mod label_sync;
mod log;
pub(crate) mod roster;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient::unix_millis;
use dfnode_gossip::MAX_BODY_BYTES;
use dfnode_node::identity::KEY_FILE;
use dfnode_node::ops::{Operation, Principal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::label_set::LabelSet;
use self::roster::{CARD_TIMEOUT, Host, LabelSets, LongLists, MemberCard, Roster, VERSION};
use crate::context::Context;

/// The pause between two readings of the members, and its growth with each member.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(200);

pub(crate) struct Members {
    pub(crate) cx: Arc<Context>,
    roster: watch::Sender<Arc<Roster>>,
    declined: watch::Sender<BTreeSet<u32>>,
    long_lists: watch::Sender<LongLists>,
    label_sets: watch::Sender<LabelSets>,
    /// The labels of this host's node in Kubernetes.
    pub(crate) node_labels: watch::Sender<BTreeMap<String, String>>,
}

impl Members {
    /// Returns once the roster has this host. `data` is the node's folder.
    pub(crate) async fn start(
        cx: Arc<Context>,
        data: &Path,
        node_labels: BTreeMap<String, String>,
    ) -> Arc<Self> {
        let made = data.join(KEY_FILE).metadata().and_then(|it| it.modified());
        let since = made.ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let since = since.and_then(|it| u64::try_from(it.as_millis()).ok());
        let since = since.unwrap_or(0).min(unix_millis());
        let members = Arc::new(Self {
            cx,
            roster: watch::Sender::default(),
            declined: watch::Sender::default(),
            long_lists: watch::Sender::default(),
            label_sets: watch::Sender::default(),
            node_labels: watch::Sender::new(node_labels),
        });
        let own = Arc::clone(&members);
        let (mut config, mut declined) = (own.cx.config.subscribe(), own.declined.subscribe());
        let mut long_lists = own.long_lists.subscribe();
        let (mut label_sets, mut node_labels) =
            (own.label_sets.subscribe(), own.node_labels.subscribe());
        members.refresh(since).await;
        members.cx.spawn(label_sync::follow(Arc::clone(&members)));
        members
            .cx
            .spawn(declined_jobs::follow(Arc::clone(&members)));
        members.cx.spawn(async move {
            loop {
                tokio::select! {
                    () = own.cx.node.hooks().mesh().members_changed() => {}
                    _ = config.changed() => {}
                    _ = declined.changed() => {}
                    _ = long_lists.changed() => {}
                    _ = label_sets.changed() => {}
                    _ = node_labels.changed() => {}
                }
                let count = own.refresh(since).await;
                sleep(PAUSE + PAUSE_PER_MEMBER * u32::try_from(count).unwrap_or(0)).await;
            }
        });
        log::start(&members.cx, members.subscribe());
        members
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    /// Waits for the cards and labels of members that have just joined, without which they get no part in a job.
    pub(crate) async fn await_newcomers(&self) {
        let deadline = Instant::now() + CARD_TIMEOUT;
        loop {
            let live = self.cx.node.hooks().mesh().members().await;
            let (roster, now) = (self.roster(), Instant::now());
            if now >= deadline || !live.iter().any(|(it, _)| roster.awaits(&it.peer, now)) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster.subscribe()
    }

    /// Tells the members for which jobs this host would be chosen if it could hold them.
    pub(crate) fn decline(&self, jobs: BTreeSet<u32>) {
        self.declined
            .send_if_modified(|known| std::mem::replace(known, jobs) != *known);
    }

    /// Runs an operation on a host, which may be this one. Returns `None` if that fails or takes longer than `limit`.
    pub(crate) async fn ask<O: Operation>(
        &self,
        host: &Host,
        request: O,
        limit: Duration,
    ) -> Option<O::Reply> {
        let (node, mesh) = (&self.cx.node, self.cx.node.hooks().mesh());
        if host.member.peer == node.peer() {
            return node.call(Principal::Peer(node.peer()), request).await.ok();
        }
        let asking = async { mesh.connect(&host.member).await?.ask(request).await };
        timeout(limit, Box::pin(asking)).await.ok()?
    }

    /// This host's card, and the set of labels that it names.
    fn card(&self, since: u64) -> (MemberCard, LabelSet) {
        let (config, mut labels) = (self.cx.config.borrow(), self.node_labels.borrow().clone());
        if !labels.is_empty() {
            labels.extend(config.labels.clone());
        }
        let set = LabelSet::of(&config.name, &labels);
        let mut card = MemberCard {
            name: config.name.clone(),
            labels: config.labels.clone(),
            label_hash: set.hash(),
            since,
            record_format: Some(1),
            declined: declined_jobs::for_card(&self.declined.borrow()),
            version: Some(VERSION.to_owned()),
        };
        // The set has the host's own labels too, so they can make room for its hash.
        while card.label_hash.is_some()
            && card.encode().len() > MAX_BODY_BYTES
            && card.labels.pop_last().is_some()
        {}
        (card, set)
    }

    /// Returns the number of members.
    async fn refresh(&self, since: u64) -> usize {
        let (card, set) = self.card(since);
        let (mesh, before) = (self.cx.node.hooks().mesh(), self.roster());
        let own = before.get(&self.cx.node.peer());
        if own.and_then(|own| own.card.as_deref()) != Some(&card) {
            mesh.set_card(card.encode()).await;
        }
        let members = mesh.members().await;
        let count = members.len();
        let mut next = before.next(Instant::now(), members);
        let missed: Vec<_> = next
            .all()
            .filter(|it| it.is_missed())
            .map(|it| it.member.peer)
            .collect();
        if !missed.is_empty() {
            let left = mesh.goodbyes(missed).await;
            next.take_goodbyes(&left, unix_millis());
        }
        next.long_lists.clone_from(&self.long_lists.borrow());
        self.label_sets.send_if_modified(|sets| {
            sets.extend(card.label_hash.map(|hash| (hash, Arc::new(set))));
            next.take_labels(sets);
            false
        });
        if count > 0 && next != *before {
            self.roster.send_replace(Arc::new(next));
        }
        count
    }
}
