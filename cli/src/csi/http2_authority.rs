//! Replaces the `:authority` of HTTP/2 requests. The kubelet may send the socket's path there, which hyper refuses.
//!
//! The new value has the same encoded length, and no greater decoded one. So frames keep their lengths, and the server's
//! HPACK table keeps every entry that the client's has.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: usize = 24;
/// The default limit of HTTP/2, which the server does not raise.
pub(super) const MAX_FRAME_BYTES: u32 = 16_384;
/// The type of a frame with header fields, and its flags.
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
const HUFFMAN: u8 = 0x80;

/// Copies a client's frames until either side closes.
pub(super) async fn relay(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut preface, mut head) = ([0; PREFACE_BYTES], [0; 9]);
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    loop {
        client.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]);
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length as usize];
        client.read_exact(&mut payload).await?;
        if kind == HEADERS {
            let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
            replace(&mut payload, start);
        }
        server.write_all(&head).await?;
        server.write_all(&payload).await?;
    }
}

/// Overwrites the literal `:authority` among the fields from `at` on. Returns `None` if there is none.
fn replace(block: &mut [u8], mut at: usize) -> Option<()> {
    loop {
        let (mask, is_literal) = match *block.get(at)? {
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            0x20..0x40 => (0x1f, false),
            0..0x20 => (0x0f, true),
        };
        let name = integer(block, &mut at, mask)?;
        if !is_literal {
            continue;
        }
        if name == 0 {
            let length = integer(block, &mut at, !HUFFMAN)?;
            at += length;
        }
        let (head, length) = (at, integer(block, &mut at, !HUFFMAN)?);
        if name == AUTHORITY {
            block.get_mut(at..at + length)?.fill(b'a');
            block[head] &= !HUFFMAN;
            return Some(());
        }
        at += length;
    }
}

/// Reads an integer that begins in the bits of `mask` (RFC 7541, 5.1).
fn integer(block: &[u8], at: &mut usize, mask: u8) -> Option<usize> {
    let mut bytes = block.get(*at..)?.iter().inspect(|_| *at += 1);
    let mut value = usize::from(bytes.next()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for (shift, byte) in [0, 7, 14].into_iter().zip(bytes) {
        value += usize::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_authority_is_replaced() {
        // A table size, an indexed field, a path and a new name come before 130 bytes of Huffman code.
        let before = b"\x3f\xe1\x1f\x83\x44\x02/A\x00\x01A\x01A\x41";
        let block = |length: &[u8], byte| [before, length, &[byte; 130], b"\x86"].concat();
        let (sent, mended) = (block(b"\xff\x03", b'/'), block(b"\x7f\x03", b'a'));
        for end in 0..=sent.len() {
            let mut part = sent[..end].to_vec();
            replace(&mut part, 0);
            let expected = if end + 1 < sent.len() { &sent } else { &mended };
            assert_eq!(part, expected[..end]);
        }
    }
}
