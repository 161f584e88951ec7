//! One request and its reply on a connection of their own, for [requests](crate::requests) and visits.
//!
//! After admission, each side sends one JSON value on the admission stream and finishes it. The asker then closes.

use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ReadToEndError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connection::key_proof::AdmittedConnection;

/// Why a request has no reply, least informative first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum RequestError {
    /// The peer cannot be reached or took too long. It may have acted.
    #[error("did not answer")]
    Silent,
    /// The peer's release takes no requests.
    #[error("is too old to be asked")]
    TooOld,
    /// The peer is busy or has another key, or one of the two nodes shuns the other. It has not acted.
    #[error("refused the connection")]
    Refused,
    /// The request or the reply is too long or does not parse.
    #[error("cannot be understood: a message is malformed or too long")]
    Malformed,
}

/// Whether the handshake has chosen `protocol`.
pub(crate) fn speaks(connection: &Connection, protocol: &str) -> bool {
    let data = connection.handshake_data();
    let chosen = data.and_then(|data| data.downcast::<HandshakeData>().ok()?.protocol);
    chosen.is_some_and(|chosen| chosen == protocol.as_bytes())
}

/// Sends `request`, which is JSON, and reads a reply of at most `max_bytes`.
pub(crate) async fn ask<R: DeserializeOwned>(
    mut admitted: AdmittedConnection,
    request: &[u8],
    max_bytes: usize,
) -> Result<R, RequestError> {
    let written = write(&mut admitted, request).await;
    written.ok_or(RequestError::Silent)?;
    read(&mut admitted, max_bytes).await
}

/// Reads a request of at most `max_bytes` and sends the reply of `handler`. Hangs up if there is none.
pub(crate) async fn answer<Q: DeserializeOwned, R: Serialize, F: Future<Output = Option<R>>>(
    mut admitted: AdmittedConnection,
    max_bytes: usize,
    handler: impl FnOnce(Q) -> F,
) -> Option<()> {
    let request = read(&mut admitted, max_bytes).await.ok()?;
    let reply = serde_json::to_vec(&handler(request).await?).ok()?;
    write(&mut admitted, &reply).await?;
    // Closing first would discard the reply.
    admitted.connection.closed().await;
    Some(())
}

async fn write(admitted: &mut AdmittedConnection, message: &[u8]) -> Option<()> {
    admitted.send.write_all(message).await.ok()?;
    admitted.send.finish().ok()
}

async fn read<T: DeserializeOwned>(
    admitted: &mut AdmittedConnection,
    max_bytes: usize,
) -> Result<T, RequestError> {
    match admitted.recv.read_to_end(max_bytes).await {
        Ok(bytes) if !bytes.is_empty() => {
            serde_json::from_slice(&bytes).map_err(|_| RequestError::Malformed)
        }
        Err(ReadToEndError::TooLong) => Err(RequestError::Malformed),
        Ok(_) | Err(ReadToEndError::Read(_)) => Err(RequestError::Silent),
    }
}
