//! Digests that `dfget` accepts but nodes do not compute. This process checks them before the output appears.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use dfnode_node::get::GetError;
use ring::digest::{Algorithm, Context, SHA1_FOR_LEGACY_USE_ONLY, SHA512};
use tokio_util::sync::CancellationToken;

use super::session::interrupted;
use crate::exit::Failure;

const CHUNK_BYTES: usize = 256 * 1024;

/// An expected SHA-1, SHA-512 or CRC-32.
#[derive(Debug, Clone)]
pub(crate) struct Checksum {
    name: String,
    /// `None` stands for CRC-32.
    hash: Option<&'static Algorithm>,
    value: String,
}

impl Checksum {
    /// Reads `ALGORITHM:VALUE`. Returns `None` for other algorithms.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Failure> {
        let text = text.to_ascii_lowercase();
        let (name, value) = text.split_once(':').unwrap_or_default();
        let hash = match name {
            "sha1" => Some(&SHA1_FOR_LEGACY_USE_ONLY),
            "sha512" => Some(&SHA512),
            "crc32" => None,
            _ => return Ok(None),
        };
        let is_valid = match hash {
            Some(hash) => hex::decode(value).is_ok_and(|bytes| bytes.len() == hash.output_len()),
            None => crc_readings(value).next().is_some(),
        };
        if !is_valid {
            let what = format!("`{value}` is not a {name} digest; check its length and its digits");
            return Err(Failure::usage(what));
        }
        let (name, value) = (name.to_owned(), value.to_owned());
        Ok(Some(Self { name, hash, value }))
    }

    /// Checks the first `length` bytes of `file`. Blocks until done or stopped.
    pub(super) fn verify(
        &self,
        file: &File,
        length: u64,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let (is_right, got) = if let Some(hash) = self.hash {
            let mut hash = Context::new(hash);
            read(file, length, stop, |bytes| hash.update(bytes))?;
            let got = hex::encode(hash.finish());
            (got == self.value, got)
        } else {
            let mut crc = crc32fast::Hasher::new();
            read(file, length, stop, |bytes| crc.update(bytes))?;
            let got = crc.finalize();
            (
                crc_readings(&self.value).any(|crc| crc == got),
                got.to_string(),
            )
        };
        if is_right {
            return Ok(());
        }
        let [expected, got] = [&self.value, &got].map(|value| format!("{}:{value}", self.name));
        Err(GetError::DigestMismatch { expected, got }.into())
    }
}

/// Dragonfly's Rust client writes a CRC in decimal, and most other tools in hexadecimal.
fn crc_readings(text: &str) -> impl Iterator<Item = u32> {
    [10, 16]
        .into_iter()
        .filter_map(|radix| u32::from_str_radix(text, radix).ok())
}

fn read(
    file: &File,
    length: u64,
    stop: &CancellationToken,
    mut take: impl FnMut(&[u8]),
) -> Result<(), Failure> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for at in (0..length).step_by(CHUNK_BYTES) {
        if stop.is_cancelled() {
            return Err(interrupted());
        }
        let chunk = &mut buffer[..usize::try_from((length - at).min(CHUNK_BYTES as u64))?];
        file.read_exact_at(chunk, at)?;
        take(chunk);
    }
    Ok(())
}
