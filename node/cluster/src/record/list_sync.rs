//! Fetches the long lists that the record names from the members, and gives them this host's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_base::backoff::Backoff;
use dfnode_base::blocking::spawn_blocking;
use dfnode_gossip::PeerId;
use dfnode_node::ops::{OpError, Principal};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::RecordStore;
use super::lists::{GRACE, ReferencedLists};
use crate::entries::list::ListId;

const PULL_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// The limits on the lists that are fetched at once, and on the members that are asked in one attempt.
const MAX_FETCHES: usize = 4;
const MAX_ASKED: usize = 8;

/// Asks a member for the page with this digest.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullList(String);

pub(crate) async fn page(
    record: Arc<RecordStore>,
    _: Principal,
    PullList(digest): PullList,
) -> Result<Option<String>, OpError> {
    let page = spawn_blocking(move || record.lists.page(&digest)).await;
    Ok(page.unwrap_or_default())
}

pub(super) async fn run(record: Arc<RecordStore>) {
    let (mut changes, mut rosters) = (record.subscribe(), record.members.subscribe());
    let (mut fetches, mut running) = (FuturesUnordered::new(), BTreeSet::new());
    // For each list that nobody has given: the number of attempts, and the time of the next.
    let mut failed = BTreeMap::<String, (u32, Instant)>::new();
    let mut next_sweep = Instant::now() + GRACE;
    loop {
        let (wanted, now) = (ReferencedLists::of(&record.lock()).lists, Instant::now());
        let missing = record.lists.keep(wanted);
        failed.retain(|key, _| missing.contains_key(key));
        // The pages of an unfinished fetch belong to no list yet.
        if next_sweep <= now && running.is_empty() {
            next_sweep = now + GRACE;
            let record = Arc::clone(&record);
            let _ = spawn_blocking(move || record.lists.sweep()).await;
        }
        let mut missing = Vec::from_iter(missing);
        missing.sort_by_key(|(key, _)| failed.get(key).copied());
        for (key, id) in missing {
            let is_due = failed.get(&key).is_none_or(|(_, at)| *at <= now);
            if is_due && running.len() < MAX_FETCHES && running.insert(key.clone()) {
                let record = Arc::clone(&record);
                fetches.push(Box::pin(
                    async move { (fetch(&record, &key, id).await, key) },
                ));
            }
        }
        let times = failed.values().map(|(_, at)| *at).chain([next_sweep]);
        let next = times.filter(|at| *at > now).fold(now + GRACE, Instant::min);
        tokio::select! {
            _ = changes.changed() => {}
            _ = rosters.changed(), if !failed.is_empty() => failed.clear(),
            () = sleep_until(next) => {}
            Some((outcome, key)) = fetches.next() => {
                running.remove(&key);
                let attempts = failed.remove(&key).map_or(0, |(attempts, _)| attempts);
                if outcome.is_none() {
                    failed.insert(key, (attempts.saturating_add(1), Instant::now() + BACKOFF.delay(attempts)));
                }
            }
        }
    }
}

async fn fetch(record: &Arc<RecordStore>, key: &str, id: ListId) -> Option<()> {
    let (mut reader, own) = (record.lists.reader(key, id), Arc::clone(record));
    let reading = spawn_blocking(move || {
        own.lists.read_pages(&mut reader);
        reader
    });
    let (mut reader, roster) = (reading.await.ok()?, record.members.roster());
    for peer in holders(record, key) {
        while let Some((digest, host)) = reader.wanted().zip(roster.get(&peer)) {
            let reply = record
                .members
                .ask(host, PullList(digest), PULL_TIMEOUT)
                .await;
            match reply.flatten().filter(|text| reader.take(text).is_some()) {
                Some(text) => record.lists.add_page(text),
                None => break,
            }
        }
    }
    if reader.wanted().is_some() {
        return None;
    }
    let list = spawn_blocking(move || reader.finish()).await.ok()?;
    record.lists.insert(key.to_owned(), list);
    record.tell();
    Some(())
}

/// The members to ask. The job's own host surely has the list, but in a large cluster it must not serve everybody.
fn holders(record: &RecordStore, key: &str) -> Vec<PeerId> {
    let job = key.split('#').next().unwrap_or(key);
    let writer = record
        .lock()
        .newest(job)
        .and_then(|it| Some(it.body.delegate?.peer()));
    let roster = record.members.roster();
    let mut peers = roster.others();
    peers.retain(|peer| {
        roster
            .get(peer)
            .is_some_and(|it| !it.needs_lists_in_record())
    });
    peers.sort_by_cached_key(|peer| (Some(*peer) != writer, seed()));
    if peers.len() > MAX_ASKED {
        peers.swap(0, MAX_ASKED / 2);
        peers.truncate(MAX_ASKED);
    }
    peers
}
