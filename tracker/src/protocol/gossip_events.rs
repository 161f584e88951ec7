//! The bodies of the gossip events about tasks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::file::ids::VersionId;
use crate::wire::{decode_body, encode_body};

/// How much of a version a peer holds: body of `DownloadStart`, `Progress` and `Recover`.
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

/// The length that a version's first reader has found: body of `FileLengthEvent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileLengthEvent {
    pub(crate) version: VersionId,
    pub(crate) bytes: u64,
}

impl FileLengthEvent {
    pub(crate) fn encode(&self) -> Bytes {
        encode_body(self).into()
    }

    /// Returns `None` for any other body, such as the metadata that the first 0.1.0 publishes.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        decode_body(body).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_has_only_version_and_bytes() {
        let (version, bytes) = (VersionId::from_bytes([7; 32]), 0x0100_0000);
        let wire = [&[7; 32][..], &[252, 0, 0, 0, 1]].concat();
        assert_eq!(FileLengthEvent { version, bytes }.encode(), wire);
        assert_eq!(
            FileLengthEvent::decode(&wire),
            Some(FileLengthEvent { version, bytes })
        );
        assert_eq!(FileLengthEvent::decode(&[&wire[..], &[0]].concat()), None);
    }
}
