//! Reads text files in common encodings.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, anyhow, bail};

/// The longest file that is read.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Reads a file, or stdin for `-`, and normalizes line endings to `\n`.
pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let mut read = |file: &mut dyn Read| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes);
    if path == Path::new("-") {
        read(&mut io::stdin()).context("cannot read stdin")?;
    } else {
        let read = File::open(path).and_then(|mut file| read(&mut file));
        read.with_context(|| format!("cannot read {}", path.display()))?;
    }
    if bytes.len() as u64 > MAX_FILE_BYTES {
        bail!("{} is too long", path.display());
    }
    let text = decode(&bytes).ok_or_else(|| {
        anyhow!(
            "{} is neither UTF-8 nor marked as UTF-16: save it as UTF-8",
            path.display()
        )
    })?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let wide = |read: fn([u8; 2]) -> u16| {
        let units = bytes[2..].chunks_exact(2);
        let units: Vec<u16> = units.map(|pair| read([pair[0], pair[1]])).collect();
        String::from_utf16(&units).ok()
    };
    match bytes {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        // NUL bytes suggest UTF-16 without a byte order mark.
        _ if bytes.contains(&0) => None,
        _ => {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            String::from_utf8(text.to_vec()).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_is_read() {
        let text = "Grüße: €\r\n";
        let wide = |write: fn(u16) -> [u8; 2]| {
            let marked = format!("\u{feff}{text}");
            marked.encode_utf16().flat_map(write).collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Some(text));
        }
        assert_eq!(decode(&wide(u16::to_le_bytes)[2..]), None);
        assert_eq!(decode(b"Gr\xfc\xdfe"), None);
    }
}
