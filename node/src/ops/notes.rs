//! Exchanges [notes](crate::notes) with members, and asks them which files they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::principal::Principal;
use dfnode_gossip::{Member, PeerId};
use dfnode_store::notes::store::{Name, from_hex, to_hex};
use dfnode_store::notes::{Found, Note, Reach};
use dfnode_tracker::{TaskId, VersionId};
use dfnode_transport::Transport;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use url::Url;

use super::cluster::ask;
use super::handler_context::HandlerContext;
use super::operation::{Call, OpError, OpErrorKind, Operation};
use crate::driver::Command;

/// How many members keep a topic's notes.
const KEEPERS: usize = 4;
/// How many members a wide search asks at most.
const MAX_SEARCHED: usize = 64;
/// The limit on notes in one request or reply.
const MAX_BATCH: usize = 24;
/// How long members have to reply.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the others have to reply with a younger note, once one of each name is found.
const LATE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member has to reply after it has left a request unanswered, and for how long that holds.
const SILENT_TIMEOUT: Duration = Duration::from_millis(50);
const SILENT_AGE: Duration = Duration::from_secs(10);
/// The limit on the tasks in one request, and on those of one search.
const MAX_TASKS: usize = 192;
/// Further files of a version count as available if they are pinned.
const MAX_SEARCHED_TASKS: usize = 4096;

/// The members that have lately left a request unanswered. One answer to a client takes several searches, and the client
/// would give up if each of them waited for such a member.
#[derive(Debug, Default)]
pub(crate) struct SilentMembers(Mutex<BTreeMap<PeerId, Instant>>);

impl SilentMembers {
    fn has(&self, peer: PeerId) -> bool {
        self.0
            .lock()
            .get(&peer)
            .is_some_and(|it| it.elapsed() < SILENT_AGE)
    }

    fn set(&self, peer: PeerId, is_silent: bool) {
        let mut all = self.0.lock();
        all.retain(|other, since| *other != peer && since.elapsed() < SILENT_AGE);
        if is_silent {
            all.insert(peer, Instant::now());
        }
    }
}

/// A task, and the version that it must have, if any.
pub type SoughtTask = (TaskId, Option<VersionId>);

/// Asks a member for the positions of the files that are whole tasks in its cache. Every release can fetch those.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindFiles(pub(crate) Vec<SoughtTask>);

/// Like [`FindFiles`], for an asker that can also get files out of packs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindFilesIncludingPacked(pub(crate) Vec<SoughtTask>);

/// Asks a member for the notes with these ids.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindNotes(Vec<String>);

/// Asks a member to keep notes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeepNotes(Vec<SentNote>);

/// A note as it travels.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SentNote {
    id: String,
    text: String,
    age_ms: u64,
}

impl SentNote {
    fn of(id: String, note: Note) -> Self {
        let age_ms = u64::try_from(note.age.as_millis()).unwrap_or(u64::MAX);
        let text = note.text;
        Self { id, text, age_ms }
    }

    fn note(self) -> Note {
        let mut note = Note::new(self.text);
        (note.age, note.travels) = (Duration::from_millis(self.age_ms), true);
        note
    }
}

pub(super) fn find_here(
    node: Arc<HandlerContext>,
    _: Principal,
    FindNotes(ids): FindNotes,
) -> impl Future<Output = Result<Vec<SentNote>, OpError>> {
    let found = ids.into_iter().filter_map(move |id| {
        let found = node.notes.for_member(&from_hex(&id)?)?;
        Some(SentNote::of(id, found))
    });
    std::future::ready(Ok(found.take(MAX_BATCH).collect()))
}

pub(super) fn keep_here(
    node: Arc<HandlerContext>,
    _: Principal,
    KeepNotes(notes): KeepNotes,
) -> impl Future<Output = Result<(), OpError>> {
    let notes = notes.into_iter().take(MAX_BATCH);
    let notes = notes.filter_map(|sent| Some((from_hex(&sent.id)?, sent.note())));
    notes.for_each(move |(id, note)| node.notes.keep(id, note));
    std::future::ready(Ok(()))
}

pub(super) fn files_here(
    node: Arc<HandlerContext>,
    _: Principal,
    FindFiles(files): FindFiles,
) -> impl Future<Output = Result<Vec<usize>, OpError>> {
    positions(node, files, false)
}

pub(super) fn any_files_here(
    node: Arc<HandlerContext>,
    _: Principal,
    FindFilesIncludingPacked(files): FindFilesIncludingPacked,
) -> impl Future<Output = Result<Vec<usize>, OpError>> {
    positions(node, files, true)
}

fn positions(
    node: Arc<HandlerContext>,
    files: Vec<SoughtTask>,
    with_packs: bool,
) -> impl Future<Output = Result<Vec<usize>, OpError>> {
    let files = files.into_iter().take(MAX_TASKS).enumerate();
    let whole = files.filter(move |(_, file)| is_here(&node, *file, with_packs));
    std::future::ready(Ok(whole.map(|(at, _)| at).collect()))
}

fn is_here(node: &HandlerContext, (task, version): SoughtTask, with_packs: bool) -> bool {
    let found = node.store.upgrade().and_then(|it| it.locate(task, version));
    found.is_some_and(|it| with_packs || it.pack().is_none())
}

/// The notes of one topic, and the members in its order.
pub(crate) struct Topic<'a> {
    node: &'a HandlerContext,
    hash: [u8; 32],
    transport: Option<Transport>,
    members: Vec<Member>,
}

impl<'a> Topic<'a> {
    /// The topic without members. A host-local URL is another topic on every host.
    pub(crate) async fn here(node: &'a HandlerContext, url: &Url) -> Self {
        let mut text = url.to_string();
        if node.host_local.is_any_here(std::slice::from_ref(url)).await {
            text = node.host_local.tag(&text);
        }
        Self {
            node,
            hash: blake3::derive_key("dfnode 1 topic of notes", text.as_bytes()),
            transport: None,
            members: Vec::new(),
        }
    }

    pub(crate) async fn of(node: &'a HandlerContext, url: &Url) -> Self {
        let hash = Self::here(node, url).await.hash;
        let view = node.ask_driver(Command::ClusterView).await.ok();
        let (transport, members) = view.map(|view| (view.transport, view.members)).unzip();
        let mut members = members.unwrap_or_default();
        let rank = |member: &Member| *blake3::keyed_hash(&hash, member.peer.as_bytes()).as_bytes();
        members.sort_by_cached_key(rank);
        members.truncate(MAX_SEARCHED);
        Self {
            node,
            hash,
            transport,
            members,
        }
    }

    /// The members that a search may ask.
    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    pub(crate) fn name(&self, name: &str) -> Name {
        blake3::keyed_hash(&self.hash, name.as_bytes()).into()
    }

    /// Returns the notes of each name.
    #[dfnode_base::compiled_once]
    pub(crate) async fn find(&self, names: &[String], reach: Reach) -> Vec<Found> {
        let names: Vec<_> = names.iter().map(|name| self.name(name)).collect();
        let mut found: Vec<_> = names
            .iter()
            .map(|name| self.node.notes.find(name))
            .collect();
        let (keepers, others) = self.members.split_at(KEEPERS.min(self.members.len()));
        for (names, found) in names.chunks(MAX_BATCH).zip(found.chunks_mut(MAX_BATCH)) {
            self.search(keepers, names, found).await;
            if reach == Reach::Wide && !is_whole(found) {
                self.search(others, names, found).await;
            }
        }
        found
    }

    /// Asks a member, and gives it little time if it has lately been silent.
    pub(crate) async fn ask<O: Operation>(
        &self,
        member: &Member,
        call: &Call,
    ) -> Result<O::Reply, OpError> {
        let transport = self.transport.as_ref().ok_or_else(OpError::stopping)?;
        let was_silent = self.node.silent.has(member.peer);
        let deadline = Instant::now() + if was_silent { SILENT_TIMEOUT } else { TIMEOUT };
        let reply = ask::<O>(transport, member.clone(), call, deadline)
            .await
            .reply;
        if reply.is_ok() {
            self.node.silent.set(member.peer, false);
        } else if !was_silent && Instant::now() >= deadline {
            self.node.silent.set(member.peer, true);
        }
        reply
    }

    /// Finds out which members are silent, so that the next searches do not wait for them.
    #[dfnode_base::compiled_once]
    pub(crate) async fn find_silent(&self) {
        let (Some(transport), Ok(call)) = (&self.transport, Call::of(&FindNotes(Vec::new())))
        else {
            return;
        };
        let deadline = Instant::now() + TIMEOUT;
        let mut asks = Vec::new();
        for member in &self.members {
            asks.push(ask::<FindNotes>(transport, member.clone(), &call, deadline).boxed());
        }
        let hosts = futures::future::join_all(asks).await;
        for (member, host) in self.members.iter().zip(hosts) {
            self.node.silent.set(member.peer, host.reply.is_err());
        }
    }

    /// See [`Hooks::find_files`](crate::internal_api::Hooks::find_files).
    #[dfnode_base::compiled_once]
    pub(crate) async fn find_files(&self, files: &[Vec<SoughtTask>]) -> Vec<Option<bool>> {
        let mut lacking = BTreeSet::new();
        let mut sought = Vec::new();
        for (at, tasks) in files.iter().enumerate() {
            if !tasks.iter().any(|it| is_here(self.node, *it, true)) {
                lacking.insert(at);
                sought.extend(tasks.iter().map(|it| (at, *it)));
            }
        }
        let mut is_sure = self.transport.is_some()
            && self.members.len() < MAX_SEARCHED
            && sought.len() <= MAX_SEARCHED_TASKS;
        sought.truncate(MAX_SEARCHED_TASKS);
        for batch in sought.chunks(MAX_TASKS) {
            let files: Vec<_> = batch.iter().map(|it| it.1).collect();
            let (Ok(any), Ok(alone)) = (
                Call::of(&FindFilesIncludingPacked(files.clone())),
                Call::of(&FindFiles(files)),
            ) else {
                continue;
            };
            let (any, alone) = (&any, &alone);
            let mut replies = FuturesUnordered::new();
            for member in &self.members {
                let asking = async move {
                    match self.ask::<FindFilesIncludingPacked>(member, any).await {
                        Err(error) if error.kind == OpErrorKind::TooOld => {
                            self.ask::<FindFiles>(member, alone).await
                        }
                        reply => reply,
                    }
                };
                replies.push(asking.boxed());
            }
            while !lacking.is_empty()
                && let Some(reply) = replies.next().await
            {
                is_sure &= reply.is_ok();
                for position in reply.unwrap_or_default() {
                    if let Some((at, _)) = batch.get(position) {
                        lacking.remove(at);
                    }
                }
            }
        }
        let verdict = |at| {
            if lacking.contains(&at) {
                is_sure.then_some(false)
            } else {
                Some(true)
            }
        };
        (0..files.len()).map(verdict).collect()
    }

    async fn search(&self, members: &[Member], names: &[Name], found: &mut [Found]) {
        let mut places = BTreeMap::new();
        for (place, name) in names.iter().enumerate() {
            places.extend(self.node.notes.ids(name).map(|id| (to_hex(&id), place)));
        }
        let request = FindNotes(places.keys().cloned().collect());
        let Ok(call) = Call::of(&request) else {
            return;
        };
        let mut deadline = Instant::now() + TIMEOUT + LATE_TIMEOUT;
        let mut replies = FuturesUnordered::new();
        for member in members {
            replies.push(self.ask::<FindNotes>(member, &call).boxed());
        }
        loop {
            if is_whole(found) {
                deadline = deadline.min(Instant::now() + LATE_TIMEOUT);
            }
            let Ok(Some(reply)) = timeout_at(deadline, replies.next()).await else {
                return;
            };
            for sent in reply.unwrap_or_default() {
                if let Some(place) = places.get(&sent.id) {
                    found[*place].add(sent.note());
                }
            }
        }
    }

    /// Writes this host's notes, and sends the keepers those that travel and have no age yet.
    #[dfnode_base::compiled_once]
    pub(crate) async fn write(&self, notes: Vec<(String, Note)>) {
        let mut news = Vec::new();
        for (name, note) in notes {
            let name = self.name(&name);
            let id = self.node.notes.ids(&name).next();
            if let Some(id) = id.filter(|_| note.travels && note.age.is_zero()) {
                news.push(SentNote::of(to_hex(&id), note.clone()));
            }
            self.node.notes.write(&name, note);
        }
        self.send_to_keepers(&news).await;
    }

    /// Sends the keepers what this host has under these names, with its true age.
    #[dfnode_base::compiled_once]
    pub(crate) async fn send(&self, names: &[String]) {
        let book = &self.node.notes;
        for names in names.chunks(MAX_BATCH) {
            let ids = names
                .iter()
                .filter_map(|name| book.ids(&self.name(name)).next());
            let news: Vec<_> = ids
                .filter_map(|id| Some(SentNote::of(to_hex(&id), book.for_member(&id)?)))
                .collect();
            self.send_to_keepers(&news).await;
        }
    }

    async fn send_to_keepers(&self, news: &[SentNote]) {
        for batch in news.chunks(MAX_BATCH) {
            let call = Call::of(&KeepNotes(batch.to_vec()));
            let (Some(transport), Ok(call)) = (&self.transport, call) else {
                return;
            };
            let (deadline, mut asks) = (Instant::now() + TIMEOUT, Vec::new());
            for member in self.members.iter().take(KEEPERS) {
                asks.push(ask::<KeepNotes>(transport, member.clone(), &call, deadline).boxed());
            }
            futures::future::join_all(asks).await;
        }
    }
}

fn is_whole(found: &[Found]) -> bool {
    found.iter().all(|found| found.youngest.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::to_string;

    use super::*;

    #[test]
    fn requests_keep_their_bytes_and_carry_no_label() {
        let mut note = Note::new("text".to_owned());
        (note.label, note.age) = ("secret".to_owned(), Duration::from_secs(2));
        let keep = KeepNotes(vec![SentNote::of("ab".to_owned(), note)]);
        assert_eq!(
            to_string(&Call::of(&keep).unwrap()).unwrap(),
            r#"{"name":"keep-notes","request":[{"age_ms":2000,"id":"ab","text":"text"}]}"#
        );
        assert_eq!(
            to_string(&Call::of(&FindNotes(vec!["ab".to_owned()])).unwrap()).unwrap(),
            r#"{"name":"find-notes","request":["ab"]}"#
        );
    }
}
