//! Expected digests. The node checks the kinds that it knows; this process checks the others before the output appears.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_node::get::GetError;
use dfnode_store::whole_digest;
use dfnode_tracker::Digest;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA384, SHA512};
use tokio_util::sync::CancellationToken;

use crate::exit::ExitError;
use crate::interrupt::interrupted;

const CHUNK_BYTES: usize = 256 * 1024;

/// The supported algorithms, in order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Algorithm {
    Sha256,
    Blake3,
    Sha512,
    Sha384,
    Md5,
    Sha1,
    Crc32,
}

impl Algorithm {
    /// Reads a name such as `sha256`, `SHA-256` or `SHA2_256`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let name = name.trim().to_ascii_lowercase().replace(['-', '_'], "");
        Some(match name.strip_suffix("sum").unwrap_or(&name) {
            "sha256" | "sha2256" => Self::Sha256,
            "blake3" | "b3" => Self::Blake3,
            "sha512" | "sha2512" => Self::Sha512,
            "sha384" | "sha2384" => Self::Sha384,
            "md5" => Self::Md5,
            "sha1" => Self::Sha1,
            "crc32" => Self::Crc32,
            _ => return None,
        })
    }

    /// Returns the usual algorithm for this many hexadecimal digits.
    fn with_digits(count: usize) -> Option<Self> {
        [
            Self::Md5,
            Self::Sha1,
            Self::Sha256,
            Self::Sha384,
            Self::Sha512,
        ]
        .into_iter()
        .find(|algorithm| algorithm.bytes() * 2 == count)
    }

    const fn bytes(self) -> usize {
        match self {
            Self::Crc32 => 4,
            Self::Md5 => 16,
            Self::Sha1 => 20,
            Self::Sha256 | Self::Blake3 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_ascii_lowercase())
    }
}

/// The digest that a file must have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    /// Lowercase hexadecimal digits. A CRC may be decimal.
    value: String,
}

impl FromStr for Checksum {
    type Err = String;

    /// Reads `HEX`, or an algorithm and a value with `:`, `=` or `-` between them.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let named = text
            .match_indices([':', '=', '-'])
            .find_map(|(at, _)| Some((Algorithm::named(&text[..at])?, &text[at + 1..])));
        if let Some((algorithm, value)) = named {
            return Self::new(algorithm, value).ok_or_else(|| {
                let digits = algorithm.bytes() * 2;
                format!(
                    "`{value}` is not a {algorithm} digest, which has {digits} hexadecimal digits"
                )
            });
        }
        // `sha256sum` prints the file's name behind the digest.
        let digits = text.split_whitespace().next().unwrap_or_default();
        Self::bare(digits).ok_or_else(|| {
            "write sha256:HEX, or only the digits; sha512, sha384, sha1, blake3, md5 and crc32 work too".to_owned()
        })
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm, self.value)
    }
}

impl Checksum {
    /// Reads a value in hexadecimal or base64.
    pub(crate) fn new(algorithm: Algorithm, value: &str) -> Option<Self> {
        // The `Repr-Digest` header has colons around the value.
        let value = value.trim().trim_matches(':');
        let value = if algorithm == Algorithm::Crc32 {
            crc_readings(value)
                .next()
                .map(|_| value.to_ascii_lowercase())?
        } else {
            let bytes = hex::decode(value).or_else(|_| STANDARD.decode(value)).ok();
            hex::encode(bytes.filter(|bytes| bytes.len() == algorithm.bytes())?)
        };
        Some(Self { algorithm, value })
    }

    /// Reads hexadecimal digits, whose number tells the algorithm.
    pub(crate) fn bare(digits: &str) -> Option<Self> {
        Self::new(Algorithm::with_digits(digits.len())?, digits)
    }

    /// Reads the value of `--md5`.
    pub(crate) fn md5(text: &str) -> Result<Self, String> {
        format!("md5:{text}").parse()
    }

    /// Returns the digest, if nodes compute its kind.
    pub(crate) fn for_node(&self) -> Option<Digest> {
        self.to_string().parse().ok()
    }

    /// Checks the first `length` bytes of `file`. Blocks until done or stopped.
    pub(crate) fn verify(
        &self,
        file: &File,
        length: u64,
        stop: &CancellationToken,
    ) -> Result<(), ExitError> {
        let hash = |algorithm| {
            let mut hash = Context::new(algorithm);
            read(file, length, stop, |bytes| hash.update(bytes))?;
            Ok::<_, ExitError>(hex::encode(hash.finish()))
        };
        let got = match self.algorithm {
            Algorithm::Sha1 => hash(&SHA1_FOR_LEGACY_USE_ONLY)?,
            Algorithm::Sha384 => hash(&SHA384)?,
            Algorithm::Sha512 => hash(&SHA512)?,
            Algorithm::Crc32 => {
                let mut crc = crc32fast::Hasher::new();
                read(file, length, stop, |bytes| crc.update(bytes))?;
                let got = crc.finalize();
                if crc_readings(&self.value).any(|crc| crc == got) {
                    return Ok(());
                }
                got.to_string()
            }
            Algorithm::Sha256 | Algorithm::Blake3 | Algorithm::Md5 => {
                let kind = self.for_node().map(|it| whole_digest::Algorithm::of(&it));
                let mut hasher = whole_digest::Hasher::new(kind.as_slice());
                read(file, length, stop, |bytes| hasher.update(bytes))?;
                let got: String = hasher.finish().iter().map(ToString::to_string).collect();
                got.rsplit(':').next().unwrap_or_default().to_owned()
            }
        };
        if got == self.value {
            return Ok(());
        }
        let (expected, got) = (self.to_string(), format!("{}:{got}", self.algorithm));
        Err(GetError::DigestMismatch { expected, got }.into())
    }
}

/// Dragonfly's Rust client writes a CRC in decimal, and most other tools in hexadecimal.
fn crc_readings(text: &str) -> impl Iterator<Item = u32> {
    [10, 16]
        .into_iter()
        .filter_map(|radix| u32::from_str_radix(text, radix).ok())
}

/// Passes the first `length` bytes of `file` to `take`. Blocks until done or stopped.
pub(crate) fn read(
    file: &File,
    length: u64,
    stop: &CancellationToken,
    mut take: impl FnMut(&[u8]),
) -> Result<(), ExitError> {
    let mut buffer = vec![0; usize::try_from(length.min(CHUNK_BYTES as u64))?];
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

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    const BASE64: &str = "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=";

    #[test]
    fn a_digest_is_read_in_every_spelling() {
        for text in [
            HEX.to_owned(),
            format!("{HEX}  my-file.iso\n"),
            format!("SHA256:{}", HEX.to_uppercase()),
            format!(" SHA-256: {HEX}\r"),
            format!("sha256={HEX}"),
            format!("sha256-{BASE64}"),
            format!("sha-256=:{BASE64}:"),
        ] {
            let digest = text.parse::<Checksum>().unwrap().for_node().unwrap();
            assert_eq!(digest.to_string(), format!("sha256:{HEX}"), "{text}");
        }
    }

    #[test]
    fn a_damaged_digest_is_not_another_kind() {
        for text in [
            HEX[1..].to_owned(),
            format!("sha256:{}", &HEX[..32]),
            format!("sha512:{HEX}"),
            // As base64 these digits would have the length of a SHA-384.
            format!("sha384:{HEX}"),
            format!("sha3-256:{HEX}"),
            format!("sha512-256:{HEX}"),
            String::new(),
        ] {
            assert!(text.parse::<Checksum>().is_err(), "{text}");
        }
    }
}
