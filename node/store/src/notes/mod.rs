//! Short texts that outlast a source's outage, such as the digest that a tag had.
//!
//! A note has a name within a *topic*, which is a URL. Its writer keeps it, and may send it to the topic's *keepers*:
//! the first members in an order that follows from the topic. Names travel only as hashes under the cluster key. Of two
//! notes with one name, the one with the higher [number](Note::numbered) counts, and else the younger.
//! Notes are hints: they are lost when their writers and keepers are.
//! Only the notes that a job carries are on every member, for as long as the job is.
//!
//! A topic has four keepers. If an outage needs a note that they lack, a node asks up to 60 further members. A member
//! that has left a request unanswered gets only 50 ms for those of the next 10 s. A node keeps 16,384 notes of its own,
//! and as many for others.

pub mod store;

use std::cmp::Reverse;
use std::time::Duration;

/// The longest text and label of a note. A longer note is not kept.
pub const MAX_NOTE_BYTES: usize = 1024;

/// One note.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// What it says.
    pub text: String,
    /// Further words, which never leave the host.
    pub label: String,
    /// How long ago its text was learned.
    pub age: Duration,
    /// Whether members may read its text.
    pub travels: bool,
}

impl Note {
    /// Begins the text of a refusal. A full book drops other notes first, or the jobs' notes would count again.
    #[doc(hidden)]
    pub const REFUSAL: char = '!';
    /// Begins a text of a kind that comes in thousands. Such notes displace others only from half of a book.
    #[doc(hidden)]
    pub const BULK: char = '~';

    /// A note for this host alone, of something that was just learned.
    pub const fn new(text: String) -> Self {
        Self {
            text,
            label: String::new(),
            age: Duration::ZERO,
            travels: false,
        }
    }

    /// A text that outranks all texts of its name with a lower number, whatever the clocks say.
    #[doc(hidden)]
    pub fn numbered(number: u64, text: &str) -> String {
        format!("@{number} {text}")
    }
}

/// The [number](Note::numbered) of a text, or zero. It is in the text, so that older releases pass it on.
fn number_of(text: &str) -> u64 {
    let parts = text.strip_prefix('@').and_then(|it| it.split_once(' '));
    parts.and_then(|it| it.0.parse().ok()).unwrap_or(0)
}

/// How many entries a joined list keeps. Eight digests fit a note.
const MAX_JOINED: usize = 8;

/// Appends the entries of an `earlier` [numbered](Note::numbered) JSON list to a `later` one. `None` for other texts.
fn joined(later: &str, earlier: &str) -> Option<String> {
    let list = |text: &str| -> Option<Vec<serde_json::Value>> {
        serde_json::from_str(text.strip_prefix('@')?.split_once(' ')?.1).ok()
    };
    let mut all = list(later)?;
    for entry in list(earlier)? {
        if all.len() < MAX_JOINED && !all.contains(&entry) {
            all.push(entry);
        }
    }
    let text = Note::numbered(number_of(later), &serde_json::to_string(&all).ok()?);
    (text.len() <= MAX_NOTE_BYTES).then_some(text)
}

/// The notes of one name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// The one that this host wrote, or a job's if that is younger.
    pub own: Option<Note>,
    /// The youngest that a preheat or pin carries.
    pub of_job: Option<Note>,
    /// Those of all pins.
    pub of_pins: Vec<Note>,
    /// Those of all other jobs.
    pub of_preheats: Vec<Note>,
    /// The youngest of all.
    pub youngest: Option<Note>,
}

impl Found {
    /// Takes one more note of the name into account.
    pub fn add(&mut self, note: Note) {
        let rank = |note: &Note| (number_of(&note.text), Reverse(note.age));
        if self
            .youngest
            .as_ref()
            .is_none_or(|had| rank(had) < rank(&note))
        {
            self.youngest = Some(note);
        }
    }
}

/// Which members are asked for notes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reach {
    /// The topic's keepers.
    Keepers,
    /// Further members too, if the keepers have nothing.
    Wide,
    /// None.
    Here,
}
