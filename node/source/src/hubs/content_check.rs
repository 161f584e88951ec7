//! Compares content with the length and the digest that its hub has named.

use std::fmt;

use dfnode_tracker::SourceFailure;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use serde::{Deserialize, Serialize};

use crate::response::failure::final_;

/// Hugging Face keeps only files of up to 10 MiB in git. Up to this length, a file is read whole to check a range of it.
pub const MAX_GIT_BYTES: u64 = 16 * 1024 * 1024;
/// The number of hex digits of a SHA-1.
pub(super) const SHA1_DIGITS: usize = 40;

/// The words of a failure that stands for a [`Mismatch`].
const SENDS: &str = "the content's digest is ";
const NAMES: &str = ", but the hub names ";

/// What the digest of a hub's file is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DigestKind {
    /// The SHA-256 of the content.
    Sha256,
    /// A listing's `oid`: the SHA-1 or SHA-256 of `blob LENGTH\0CONTENT`.
    Git,
    /// An entity tag. The hub's is the git digest, but a mirror's may be anything.
    Tag,
}

/// What a hub has said of the content that a caller asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    pub(super) length: u64,
    pub(super) digest: Option<(DigestKind, String)>,
}

/// Content is not what the hub has named.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{SENDS}{got}{NAMES}{expected}")]
pub struct Mismatch {
    /// The digest that the hub names.
    pub expected: String,
    /// The digest of the content, as far as it is known.
    pub got: String,
}

impl Mismatch {
    /// Recognizes the text of a failure that was made from a mismatch, perhaps on another member.
    pub fn of_failure(what: &str) -> Option<Self> {
        let (got, expected) = what.strip_prefix(SENDS)?.split_once(NAMES)?;
        let (expected, got) = (expected.to_owned(), got.to_owned());
        Some(Self { expected, got })
    }
}

impl From<Mismatch> for SourceFailure {
    fn from(mismatch: Mismatch) -> Self {
        final_(mismatch.to_string())
    }
}

impl Expected {
    /// The length.
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Whether the digest is or may be git's. The cache itself checks only a SHA-256.
    pub const fn is_in_git(&self) -> bool {
        matches!(self.digest, Some((DigestKind::Git | DigestKind::Tag, _)))
    }

    /// Checks the length of the whole content.
    ///
    /// # Errors
    /// If the hub has named another.
    pub fn check_length(&self, length: u64) -> Result<(), Mismatch> {
        if length == self.length {
            return Ok(());
        }
        let digest = self.digest.as_ref().map_or("that", |(_, digest)| digest);
        Err(Mismatch {
            expected: format!("{digest} of {} bytes", self.length),
            got: format!("that of {length} bytes"),
        })
    }

    /// Begins to hash content for [`Source::verify`](crate::Source::verify).
    pub fn hasher(&self) -> FileHasher {
        let digest = self.digest.as_ref();
        digest.map_or_else(FileHasher::default, |(kind, digest)| {
            FileHasher::new(*kind, digest, self.length)
        })
    }
}

/// The SHA-1 under which git keeps the pointer to a file in LFS. Each file has only one valid pointer.
pub fn id_of_pointer(sha256: &str, length: u64) -> String {
    let pointer =
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{sha256}\nsize {length}\n");
    let mut git = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    git.update(format!("blob {}\0{pointer}", pointer.len()).as_bytes());
    hex::encode(git.finish())
}

/// Hashes a file in the ways that could give a hub's digest.
#[derive(Clone, Default)]
pub struct FileHasher {
    contexts: Vec<Context>,
    length: u64,
}

impl FileHasher {
    /// Prepares for content of `length` bytes that should have `digest`.
    pub fn new(kind: DigestKind, digest: &str, length: u64) -> Self {
        let (is_sha1, mut contexts) = (digest.len() == SHA1_DIGITS, Vec::new());
        if kind != DigestKind::Sha256 {
            let mut git = Context::new(if is_sha1 {
                &SHA1_FOR_LEGACY_USE_ONLY
            } else {
                &SHA256
            });
            git.update(format!("blob {length}\0").as_bytes());
            contexts.push(git);
        }
        // A mirror without git may name every file by its plain SHA-256.
        contexts.extend((!is_sha1).then(|| Context::new(&SHA256)));
        Self {
            contexts,
            length: 0,
        }
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        for context in &mut self.contexts {
            context.update(bytes);
        }
    }

    /// The number of bytes so far.
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Compares the bytes so far with `digest`.
    ///
    /// # Errors
    /// If they have another.
    pub fn check(&self, digest: &str) -> Result<(), Mismatch> {
        let mut found = self
            .contexts
            .iter()
            .map(|it| hex::encode(it.clone().finish()));
        let got = found.next().unwrap_or_default();
        if got == digest || found.any(|other| other == digest) {
            return Ok(());
        }
        let expected = digest.to_owned();
        Err(Mismatch { expected, got })
    }
}

impl fmt::Debug for FileHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileHasher({} bytes)", self.length)
    }
}
