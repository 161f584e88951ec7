//! The notes of one registry, repository or folder, with the rules that hold for all of them.

use std::fmt::Debug;
use std::time::Duration;

use dfnode_http::FallbackTimeout;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Found, Note, Reach};
use dfnode_node::ops::SoughtTask;
use dfnode_node::{Handle, OutagePulls};
use tokio::time::{Instant, sleep};
use url::Url;

use super::chunked::{self, MARK, MAX_JOB_PARTS, MAX_PARTS};

/// The name of the note that says that a repository or folder wants a login.
pub(super) const CLOSED: &str = "closed";
/// The text of that note once the source has stopped requiring a login. Release 2059bc71 reads any text as a refusal.
pub(super) const REOPENED: &str = "reopened";

/// How often an unchanged note is written again.
pub(super) const RENEWAL: Duration = Duration::from_mins(10);

/// How much younger than it is a note may seem after its way from a member. The requests for notes end after this time.
pub(super) const MAX_TRANSIT: Duration = Duration::from_secs(3);

/// The youngest note of an answer. A member's is as old as it can be, so that it does not overtake a refusal.
pub(crate) fn answer_in(found: &Found) -> Option<Note> {
    let mut note = found.youngest.clone()?;
    note.age = note.age.saturating_add(MAX_TRANSIT);
    let own = found
        .own
        .clone()
        .filter(|it| it.text == note.text && it.age < note.age);
    own.or(Some(note))
}

/// A hash of names that a caller chose, and that may be long or secret.
pub(super) type Key = [u8; 32];

pub(super) fn key_of(names: impl Debug) -> Key {
    blake3::hash(format!("{names:?}").as_bytes()).into()
}

/// The notes under one URL.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(super) node: Handle,
    pub(super) url: Url,
    /// See [`Self::of_pins`]. It is empty for the public notes.
    times: Vec<u64>,
}

/// How long ago a source last refused a caller without a login, if ever.
#[derive(Clone, Copy, Default)]
pub(crate) struct RefusalAge(Option<Duration>);

impl RefusalAge {
    pub(crate) const fn of(refusal: &Note) -> Self {
        Self(Some(refusal.age))
    }

    /// How long it takes until the refusal has this `age`.
    pub(super) fn time_until(self, age: Duration) -> Duration {
        age.saturating_sub(self.0.unwrap_or(age))
    }

    /// Whether `note` was written after the refusal.
    pub(crate) fn spares(self, note: &Note) -> bool {
        self.is_not_within(note.age)
    }

    /// Whether there has been no refusal within this `time`.
    pub(super) fn is_not_within(self, time: Duration) -> bool {
        self.0.is_none_or(|closed| time < closed)
    }
}

impl Topic {
    /// Returns `None` if this host does not stand in for sources.
    pub(crate) fn of(node: &Handle, url: Url) -> Option<Self> {
        let is_on = node.settings().outage_pulls() != OutagePulls::Off;
        let node = node.clone();
        is_on.then_some(Self {
            node,
            url,
            times: Vec::new(),
        })
    }

    /// The notes that current pins carry, if they keep access for one of these `times` in seconds. Their names begin with
    /// that time, so no search for public notes finds them, in any release. A job writes under the first.
    pub(super) fn of_pins(&self, times: Vec<u64>) -> Self {
        Self {
            times,
            ..self.clone()
        }
    }

    /// Whether these are the notes [of pins](Self::of_pins).
    pub(super) const fn is_of_pins(&self) -> bool {
        !self.times.is_empty()
    }

    /// The notes of one name.
    pub(crate) async fn find(&self, name: &str, reach: Reach) -> Found {
        let names = [name.to_owned()];
        let mut found = self.find_all(&names, reach).await;
        found.pop().unwrap_or_default()
    }

    /// The notes of each name.
    pub(super) async fn find_all(&self, names: &[String], reach: Reach) -> Vec<Found> {
        if self.is_of_pins() {
            return Box::pin(self.find_of_pins(names)).await;
        }
        Box::pin(self.node.find_notes(&self.url, names, reach)).await
    }

    async fn find_of_pins(&self, names: &[String]) -> Vec<Found> {
        let mut all = vec![Found::default(); names.len()];
        for time in &self.times {
            let names: Vec<_> = names.iter().map(|it| name_of_pin(*time, it)).collect();
            let of_time = self.node.find_notes(&self.url, &names, Reach::Here).await;
            for (found, of_time) in all.iter_mut().zip(of_time) {
                for note in of_time.of_pins {
                    found.add(note.clone());
                    found.of_pins.push(note);
                }
                found.own.clone_from(&found.youngest);
                found.of_job.clone_from(&found.youngest);
            }
        }
        all
    }

    /// See [`dfnode_node::internal_api::Hooks::find_files`].
    pub(crate) async fn find_files(
        &self,
        files: &[Vec<SoughtTask>],
        asks_members: bool,
    ) -> Vec<Option<bool>> {
        self.node
            .hooks()
            .find_files(&self.url, files, asks_members)
            .await
    }

    /// Waits for `lapsing`. If the source is slow, finds out meanwhile which members are silent, because the client will
    /// have no time left for that.
    pub(crate) async fn preparing<T>(&self, lapsing: impl Future<Output = T>) -> T {
        let preparing = Box::pin(async {
            sleep(2 * FallbackTimeout::LATE).await;
            self.node.hooks().find_silent(&self.url).await;
            std::future::pending().await
        });
        tokio::select! {
            biased;
            outage_reason = Box::pin(lapsing) => outage_reason,
            never = preparing => never,
        }
    }

    /// Looks for the refusal with this name.
    pub(crate) async fn closure(&self, name: &str, reach: Reach) -> RefusalAge {
        let note = self.find(name, reach).await.youngest;
        RefusalAge(note.filter(|it| it.text != REOPENED).map(|it| it.age))
    }

    /// The note that counts: a job's, unless this host has asked the source since. Without a job, the youngest.
    pub(super) async fn current(&self, name: &str, reach: Reach) -> Option<Note> {
        let here = self.find(name, Reach::Here).await;
        match here.of_job {
            Some(_) => here.own,
            None => answer_in(&self.find(name, reach).await),
        }
    }

    /// The text that begins with `first`, which may have at most `max_bytes`.
    pub(crate) async fn whole(&self, first: &Note, max_bytes: usize) -> Option<String> {
        if !first.text.starts_with(MARK) {
            return Some(first.text.clone());
        }
        let names = chunked::part_names(&first.text)?;
        let join = async |reach| -> Option<String> {
            let parts = self.find_all(&names, reach).await;
            parts
                .into_iter()
                .map(|it| Some(it.youngest?.text))
                .collect()
        };
        let packed = match join(Reach::Here).await {
            None if names.len() <= MAX_PARTS => join(Reach::Wide).await,
            packed => packed,
        };
        chunked::unpack(&packed?, max_bytes)
    }

    /// Writes texts by their names, for all members. One that is too long is left out.
    pub(super) async fn write(&self, texts: Vec<(String, String)>) {
        let notes = texts
            .into_iter()
            .filter_map(|text| notes_of(text, MAX_PARTS));
        let notes: Vec<_> = notes.flatten().collect();
        if !notes.is_empty() {
            Box::pin(self.node.write_notes(&self.url, notes)).await;
        }
    }

    /// Like [`Self::write`], for the answer to a request from the time `asked`. A refusal that has come since still wins.
    #[dfnode_base::compiled_once]
    pub(super) async fn write_answer(&self, texts: Vec<(String, String)>, asked: Instant) {
        let notes = texts
            .into_iter()
            .filter_map(|text| notes_of(text, MAX_PARTS));
        let mut notes: Vec<_> = notes.flatten().collect();
        let names: Vec<_> = notes.iter().map(|it| it.0.clone()).collect();
        for (_, note) in &mut notes {
            note.age = asked.elapsed();
        }
        if !notes.is_empty() {
            self.node.write_notes(&self.url, notes).await;
            self.send(&names).await;
        }
    }

    /// Writes short texts that members find only if they ask this host, so that the caller waits for none of them.
    pub(super) async fn write_unsent(&self, texts: Vec<(String, String)>) {
        let notes = texts.into_iter().filter_map(|text| notes_of(text, 0));
        let mut notes: Vec<_> = notes.flatten().collect();
        // The keepers are not sent a note that has an age.
        for (_, note) in &mut notes {
            note.age = Duration::from_nanos(1);
        }
        Box::pin(self.node.write_notes(&self.url, notes)).await;
    }

    /// Sends the keepers the notes that were [not sent](Self::write_unsent). Writing them again would make them younger.
    #[dfnode_base::compiled_once]
    pub(super) async fn send(&self, names: &[String]) {
        self.node.hooks().send_notes(&self.url, names).await;
    }

    /// Keeps a copy of what a search has `found` under `name`, so that it outlasts the members that have it.
    #[dfnode_base::compiled_once]
    pub(super) async fn keep_copy(&self, name: &str, found: &Found) {
        let Some(note) = &found.youngest else { return };
        let here = self.find(name, Reach::Here).await.youngest;
        if here.is_none_or(|it| it.text != note.text && it.age > note.age) {
            self.node
                .write_notes(&self.url, vec![(name.to_owned(), note.clone())])
                .await;
        }
    }

    /// Writes a short text for this host alone.
    pub(super) async fn write_here(&self, name: String, text: String) {
        Box::pin(
            self.node
                .write_notes(&self.url, vec![(name, Note::new(text))]),
        )
        .await;
    }

    /// Notes that the source has refused a caller without a login.
    pub(super) async fn close(&self) {
        self.write(vec![(
            CLOSED.to_owned(),
            format!("{}{CLOSED}", Note::REFUSAL),
        )])
        .await;
    }

    /// Takes the refusal back, because a job's notes are never written again.
    pub(super) async fn reopen(&self) {
        self.write(vec![(CLOSED.to_owned(), REOPENED.to_owned())])
            .await;
    }

    /// Gives texts the form in which a job carries them. Returns `None` if one is too long.
    pub(crate) async fn for_job(&self, texts: Vec<(String, String)>) -> Option<Vec<JobNote>> {
        let notes = texts.into_iter().map(|text| notes_of(text, MAX_JOB_PARTS));
        let mut notes = notes.collect::<Option<Vec<_>>>()?.concat();
        if let Some(time) = self.times.first() {
            for (name, _) in &mut notes {
                *name = name_of_pin(*time, name);
            }
        }
        Some(self.node.hooks().for_job(&self.url, notes).await)
    }
}

fn name_of_pin(time: u64, name: &str) -> String {
    format!("kept {time} {name}")
}

fn notes_of((name, text): (String, String), max_parts: usize) -> Option<Vec<(String, Note)>> {
    let travelling = |(name, text)| {
        let mut note = Note::new(text);
        note.travels = true;
        (name, note)
    };
    Some(
        chunked::divide(name, text, max_parts)?
            .into_iter()
            .map(travelling)
            .collect(),
    )
}
