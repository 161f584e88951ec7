//! Version 1 of the records, as commit 1520573 writes them. The golden records pin every byte.
//!
//! The conversions name every field and avoid `..`, so a new field in a tracker type or in [`SourceMetadata`] causes a compile
//! error here. Storing that field requires a new record kind or version.

use std::collections::BTreeSet;
use std::ops::Range;

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockDigest, BlockIndex, Holds, SignedBatch, VersionId};
use serde::{Deserialize, Serialize};

use super::{TaskRecord, Unreadable};
use crate::source_metadata::About as KnownAbout;

#[derive(Serialize, Deserialize)]
pub(super) struct Task {
    generation: u64,
    used_at_ms: u64,
    complete: bool,
    meta: Meta,
    about: SourceMetadata,
}

#[derive(Serialize, Deserialize)]
struct Meta {
    version: [u8; 32],
    layout: BlockLayout,
    validators: Validators,
    digest: Option<Digest>,
    public: bool,
    ranges: bool,
    single: bool,
}

#[derive(Serialize, Deserialize)]
struct BlockLayout {
    length: Option<u64>,
    piece_bytes: u32,
    block_bytes: u32,
}

#[derive(Serialize, Deserialize)]
struct Validators {
    etag: Option<String>,
    last_modified: Option<String>,
}

#[derive(Serialize, Deserialize)]
enum Digest {
    Sha256([u8; 32]),
    Md5([u8; 16]),
    Blake3([u8; 32]),
}

#[derive(Serialize, Deserialize)]
struct SourceMetadata {
    url: Option<String>,
    digest: Option<Digest>,
    credentialed: bool,
    authorities: BTreeSet<String>,
    validated_at_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum HeldBlocks {
    Nothing,
    All,
    Runs(Vec<Range<u32>>),
    Bits(Vec<u8>),
}

#[derive(Serialize, Deserialize)]
pub(super) struct SignedDigests {
    version: [u8; 32],
    signer: [u8; 32],
    first: u32,
    digests: Vec<[u8; 32]>,
    signature: Vec<u8>,
}

impl From<&TaskRecord> for Task {
    fn from(record: &TaskRecord) -> Self {
        let TaskRecord {
            generation,
            used_at_ms,
            complete,
            meta,
            about,
        } = record;
        Self {
            generation: *generation,
            used_at_ms: *used_at_ms,
            complete: *complete,
            meta: meta.into(),
            about: about.into(),
        }
    }
}

impl TryFrom<Task> for TaskRecord {
    type Error = Unreadable;

    fn try_from(stored: Task) -> Result<Self, Unreadable> {
        Ok(Self {
            generation: stored.generation,
            used_at_ms: stored.used_at_ms,
            complete: stored.complete,
            meta: stored.meta.try_into()?,
            about: stored.about.into(),
        })
    }
}

impl From<&dfnode_tracker::Meta> for Meta {
    fn from(meta: &dfnode_tracker::Meta) -> Self {
        let dfnode_tracker::Meta {
            version,
            layout,
            validators:
                dfnode_tracker::Validators {
                    etag,
                    last_modified,
                },
            digest,
            public,
            ranges,
            single,
        } = meta;
        Self {
            version: *version.as_bytes(),
            layout: BlockLayout {
                length: layout.length(),
                piece_bytes: layout.piece_bytes(),
                block_bytes: layout.block_bytes(),
            },
            validators: Validators {
                etag: etag.clone(),
                last_modified: last_modified.clone(),
            },
            digest: digest.as_ref().map(Into::into),
            public: *public,
            ranges: *ranges,
            single: *single,
        }
    }
}

impl TryFrom<Meta> for dfnode_tracker::Meta {
    type Error = Unreadable;

    fn try_from(stored: Meta) -> Result<Self, Unreadable> {
        Ok(Self {
            version: VersionId::from_bytes(stored.version),
            layout: stored.layout.try_into()?,
            validators: dfnode_tracker::Validators {
                etag: stored.validators.etag,
                last_modified: stored.validators.last_modified,
            },
            digest: stored.digest.map(Into::into),
            public: stored.public,
            ranges: stored.ranges,
            single: stored.single,
        })
    }
}

impl TryFrom<BlockLayout> for dfnode_tracker::Layout {
    type Error = Unreadable;

    /// Accepts the layout derived from the file's length, or that of a stream.
    fn try_from(stored: BlockLayout) -> Result<Self, Unreadable> {
        let stream = Self::of_stream();
        let possible = match stored.length {
            Some(length) => [Self::of_length(length), Some(stream.ended_at(length))],
            None => [Some(stream), None],
        };
        let sizes = (stored.piece_bytes, stored.block_bytes);
        possible
            .into_iter()
            .flatten()
            .find(|layout| (layout.piece_bytes(), layout.block_bytes()) == sizes)
            .ok_or(Unreadable::Damaged)
    }
}

impl From<&dfnode_tracker::Digest> for Digest {
    fn from(digest: &dfnode_tracker::Digest) -> Self {
        match digest {
            dfnode_tracker::Digest::Sha256(bytes) => Self::Sha256(*bytes),
            dfnode_tracker::Digest::Md5(bytes) => Self::Md5(*bytes),
            dfnode_tracker::Digest::Blake3(bytes) => Self::Blake3(*bytes),
        }
    }
}

impl From<Digest> for dfnode_tracker::Digest {
    fn from(stored: Digest) -> Self {
        match stored {
            Digest::Sha256(bytes) => Self::Sha256(bytes),
            Digest::Md5(bytes) => Self::Md5(bytes),
            Digest::Blake3(bytes) => Self::Blake3(bytes),
        }
    }
}

impl From<&KnownAbout> for SourceMetadata {
    fn from(about: &KnownAbout) -> Self {
        let KnownAbout {
            url,
            digest,
            credentialed,
            authorities,
            validated_at_ms,
        } = about;
        Self {
            url: url.clone(),
            digest: digest.as_ref().map(Into::into),
            credentialed: *credentialed,
            authorities: authorities.clone(),
            validated_at_ms: *validated_at_ms,
        }
    }
}

impl From<SourceMetadata> for KnownAbout {
    fn from(stored: SourceMetadata) -> Self {
        Self {
            url: stored.url,
            digest: stored.digest.map(Into::into),
            credentialed: stored.credentialed,
            authorities: stored.authorities,
            validated_at_ms: stored.validated_at_ms,
        }
    }
}

impl From<&Holds> for HeldBlocks {
    fn from(holds: &Holds) -> Self {
        match holds {
            Holds::Nothing => Self::Nothing,
            Holds::All => Self::All,
            Holds::Runs(runs) => Self::Runs(runs.clone()),
            Holds::Bits(bits) => Self::Bits(bits.clone()),
        }
    }
}

impl From<HeldBlocks> for Holds {
    fn from(stored: HeldBlocks) -> Self {
        match stored {
            HeldBlocks::Nothing => Self::Nothing,
            HeldBlocks::All => Self::All,
            HeldBlocks::Runs(runs) => Self::Runs(runs),
            HeldBlocks::Bits(bits) => Self::Bits(bits),
        }
    }
}

impl From<&SignedBatch> for SignedDigests {
    fn from(batch: &SignedBatch) -> Self {
        let SignedBatch {
            version,
            signer,
            first,
            digests,
            signature,
        } = batch;
        Self {
            version: *version.as_bytes(),
            signer: *signer.as_bytes(),
            first: first.0,
            digests: digests.iter().map(|digest| digest.0).collect(),
            signature: signature.clone(),
        }
    }
}

impl From<SignedDigests> for SignedBatch {
    fn from(stored: SignedDigests) -> Self {
        Self {
            version: VersionId::from_bytes(stored.version),
            signer: PeerId::from_bytes(stored.signer),
            first: BlockIndex(stored.first),
            digests: stored.digests.into_iter().map(BlockDigest).collect(),
            signature: stored.signature,
        }
    }
}
