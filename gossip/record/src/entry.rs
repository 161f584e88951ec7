//! One signed value of the record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::keys::{PublicKey, Signer, decode};
use crate::roles::GRANT_PREFIX;

/// The limit on the length of a value.
pub const MAX_VALUE_BYTES: usize = 24 * 1024;
/// The limit on the length of a key, and of the note on where an entry was made.
const MAX_TEXT_BYTES: usize = 256;
/// The highest number. It is exact in every reader of JSON.
const MAX_NUMBER: u64 = 1 << 53;
/// What an entry costs beyond its texts.
const OVERHEAD_BYTES: usize = 400;
const SIGNATURE_CONTEXT: &[u8] = b"dfnode 1 record entry";
/// Separates the key of a delegating entry from those of the delegate's entries, which sort right after it.
const CHILD_MARK: char = '#';

/// An entry before it is signed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsignedEntry {
    /// What the entry is about.
    pub key: String,
    /// The higher one wins. It is the writer's time in milliseconds since 1970, or the last number plus one.
    pub number: u64,
    /// JSON, or `None` if the key was deleted.
    pub value: Option<String>,
    /// When the entry lapses. It must not be earlier than that of an entry that this one replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<u64>,
    /// The node that may write the [children](child_key) of this entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegate: Option<PublicKey>,
    /// Where the request came from, for audit logs.
    pub via: String,
}

/// A signed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// What is signed.
    pub body: UnsignedEntry,
    /// The signer.
    pub author: PublicKey,
    signature: String,
}

/// The key of an entry that only the delegate of `parent` may write, and that goes with it.
pub fn child_key(parent: &str, name: &str) -> String {
    format!("{parent}{CHILD_MARK}{name}")
}

impl UnsignedEntry {
    /// Signs it.
    pub fn sign(self, signer: &(impl Signer + ?Sized)) -> Arc<Entry> {
        let author = signer.public();
        let signature = hex::encode(signer.sign(&self.bytes(&author)));
        Arc::new(Entry {
            body: self,
            author,
            signature,
        })
    }

    /// The key of the entry that delegates this one.
    pub fn parent(&self) -> Option<&str> {
        Some(self.key.split_once(CHILD_MARK)?.0)
    }

    fn bytes(&self, author: &PublicKey) -> Vec<u8> {
        let (number, until) = (self.number.to_le_bytes(), self.until.map(u64::to_le_bytes));
        let fields: [Option<&[u8]>; 7] = [
            Some(&author.0),
            Some(self.key.as_bytes()),
            Some(&number),
            self.value.as_ref().map(String::as_bytes),
            until.as_ref().map(<[u8; 8]>::as_slice),
            self.delegate.as_ref().map(|key| key.0.as_slice()),
            Some(self.via.as_bytes()),
        ];
        let mut bytes = SIGNATURE_CONTEXT.to_vec();
        for field in fields {
            bytes.extend(field.map_or(u64::MAX, |it| it.len() as u64).to_le_bytes());
            bytes.extend(field.unwrap_or_default());
        }
        bytes
    }
}

impl Entry {
    /// Whether the entry is within all limits. Grants sort first, so that a page has them before what they allow.
    pub(crate) fn is_well_formed(&self) -> bool {
        let UnsignedEntry {
            key,
            number,
            value,
            via,
            ..
        } = &self.body;
        let fits = |text: &str, limit| text.len() <= limit && !text.contains(char::is_control);
        key.as_str() >= GRANT_PREFIX
            && fits(key, MAX_TEXT_BYTES)
            && fits(via, MAX_TEXT_BYTES)
            && fits(value.as_deref().unwrap_or_default(), MAX_VALUE_BYTES)
            && *number <= MAX_NUMBER
            && self.signature.len() == 128
    }

    pub(crate) fn is_genuine(&self) -> bool {
        let bytes = self.body.bytes(&self.author);
        decode(&self.signature).is_some_and(|it| self.author.has_signed(&bytes, &it))
    }

    /// Identifies the entry, and breaks ties between equal numbers.
    pub(crate) fn hash(&self) -> u64 {
        first_word(&blake3::hash(&self.body.bytes(&self.author)))
    }

    /// About what it takes in memory, on disk and in a message.
    pub(crate) fn size(&self) -> usize {
        let UnsignedEntry {
            key, value, via, ..
        } = &self.body;
        OVERHEAD_BYTES + key.len() + via.len() + value.as_ref().map_or(0, String::len)
    }

    /// The value, unless it is deleted or of another type.
    pub fn value<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.body.value.as_ref()?).ok()
    }
}

pub(crate) fn first_word(hash: &blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}
