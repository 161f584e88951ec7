//! Reads the TLS hello of a client that may also speak another protocol.

use std::io;

use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::intercept::leaf::PROTOCOLS;

/// The size of one read of a hello. rustls bounds the whole.
pub(crate) const READ_BYTES: usize = 2048;
/// The type and the major version of a TLS record with a hello.
const RECORD_START: [u8; 2] = [22, 3];

/// Reads the rest of a hello that begins with `received`, and adds it there. Returns `None` unless it is one of HTTPS.
///
/// # Cancel safety
/// Every byte that was read is in `received`.
pub(crate) async fn read(
    client: &mut (impl AsyncRead + Unpin),
    received: &mut Vec<u8>,
) -> io::Result<Option<Accepted>> {
    let (mut acceptor, mut parsed) = (Acceptor::default(), 0);
    while received
        .iter()
        .zip(&RECORD_START)
        .all(|(is, wanted)| is == wanted)
    {
        let mut new = &received[parsed..];
        while !new.is_empty() {
            if !acceptor.read_tls(&mut new).is_ok_and(|taken| taken > 0) {
                return Ok(None);
            }
        }
        match acceptor.accept() {
            Ok(None) => parsed = received.len(),
            Ok(accepted) => return Ok(accepted.filter(speaks_http)),
            Err(_) => break,
        }
        received.reserve(READ_BYTES);
        if client.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(None)
}

fn speaks_http(accepted: &Accepted) -> bool {
    let hello = accepted.client_hello();
    let offered = hello.alpn();
    offered.is_none_or(|mut offered| offered.any(|name| PROTOCOLS.contains(&name)))
}
