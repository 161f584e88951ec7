//! The bodies of the gossip events about tasks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::VersionId;
use crate::wire::{decode_body, encode_body};

/// How much of a version a peer holds: body of `Progress` and `Recover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The version.
    pub version: VersionId,
    /// Full quarters held, 0 to 4.
    pub quarters: u8,
}

impl Progress {
    /// The value of `quarters` for a complete file.
    pub const COMPLETE: u8 = 4;

    /// Encodes the event body.
    pub fn encode(&self) -> Bytes {
        encode_body(self).into()
    }

    /// Decodes an event body. Returns `None` if it is malformed.
    pub fn decode(body: &[u8]) -> Option<Self> {
        decode_body(body)
            .ok()
            .filter(|progress: &Self| progress.quarters <= Self::COMPLETE)
    }
}
