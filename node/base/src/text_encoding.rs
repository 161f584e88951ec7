//! Decodes the text files that users write, on any system and with any editor.

use std::io::{self, Read};

/// The byte order mark.
pub const BOM: char = '\u{feff}';

/// Why bytes are not usable as text. The message omits the content, which may be secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// The first bytes identify this unsupported encoding or format.
    #[error("it is {0}; save it as UTF-8 text")]
    Unsupported(&'static str),
    /// This line is not UTF-8. A few bytes do not tell the legacy encodings apart.
    #[error(
        "line {0} is in a legacy encoding such as Latin-1 (ISO-8859-1), Windows-1252 or Shift JIS; save it as UTF-8 text"
    )]
    Legacy(usize),
}

/// Reads a text of at most `limit` bytes, and normalizes line endings to `\n`.
///
/// # Errors
/// If reading fails. The kind is `InvalidData` if the text is too long or [`decode`] rejects it.
pub fn read(file: impl Read, limit: u64) -> io::Result<String> {
    let text = decode(&read_bytes(file, limit)?).map_err(invalid)?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Reads at most `limit` bytes.
///
/// # Errors
/// If reading fails. The kind is `InvalidData` if there are more bytes.
pub fn read_bytes(file: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(invalid(format!("it is too long: over {limit} bytes")));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark.
///
/// # Errors
/// For any other encoding.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    use EncodingError::Unsupported;
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0xff, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0xff, ..] => Err(Unsupported("UTF-32")),
        [b'+', b'/', b'v', b'8' | b'9' | b'+' | b'/', ..] => Err(Unsupported("UTF-7")),
        [0x84, 0x31, 0x95, 0x33, ..] => Err(Unsupported("GB18030")),
        [0x1f, 0x8b, ..] => Err(Unsupported("compressed with gzip")),
        _ if bytes.starts_with(b"{\\rtf") => Err(Unsupported("rich text (RTF)")),
        // Without a mark, the first character tells the byte order: it is ASCII in all of these formats.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ if bytes.contains(&0) => Err(Unsupported("binary, or UTF-8 mixed with UTF-16")),
        _ => utf8(bytes),
    }?;
    // Concatenated files have a mark at the start of each part.
    let lines = text.split_inclusive('\n');
    Ok(lines.map(|line| line.trim_start_matches(BOM)).collect())
}

fn utf8(bytes: &[u8]) -> Result<String, EncodingError> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let lines = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n');
        EncodingError::Legacy(lines.count())
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|_| rest.is_empty());
    text.ok_or(EncodingError::Unsupported("damaged UTF-16"))
}

pub(crate) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_is_read() {
        for text in ["Grüße\r\n€\r", "\u{feff}Grüße\n\u{feff}€\n"] {
            let wide = |write: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(write).collect();
            let plain = text.as_bytes().to_vec();
            for bytes in [plain, wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                assert_eq!(read(&bytes[..], 100).unwrap(), "Grüße\n€\n");
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, name) in [
            (&b"a\nGr\xfc\xdfe"[..], "line 2 is in a legacy encoding"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\0\0\0a", "UTF-32"),
            (b"+/v8-a", "UTF-7"),
            (b"\xff\xfea\0b", "damaged UTF-16"),
            (b"a\nb\0\n\0", "mixed with UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
