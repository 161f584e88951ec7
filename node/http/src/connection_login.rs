//! Logins that count for a whole connection, as NTLM and Negotiate do (RFC 4559).
//!
//! The server treats every later request on such a connection as that user's, so the connection never enters the pool.
//!
//! The same holds after `Persistent-Auth: true`. The proxy relays the requests of such a connection without sharing
//! them. Extended Protection, which binds a login to the server's certificate, fails on an intercepted connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, PROXY_AUTHORIZATION, WWW_AUTHENTICATE};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::client::Connection;
use super::origin::Origin;

/// The authentication schemes that log a connection in.
const SCHEMES: &[&str] = &["NTLM", "Negotiate", "Nego2", "Kerberos"];
/// Maximum number of logged-in connections per client.
const MAX_ORIGINS: usize = 8;
/// How long a request waits for the previous response to end. Only an HTTP/2 client can ask before that.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// The logged-in connections of one client. They close when the last clone is dropped.
///
/// [`HttpClient::send`](super::HttpClient::send) looks for this value in a request's extensions. Without it, a
/// logged-in connection closes after its response.
#[derive(Debug, Clone, Default)]
pub struct ConnectionLogins(Arc<Mutex<BTreeMap<Origin, Option<Connection>>>>);

impl ConnectionLogins {
    /// Whether a request with these headers logs in, or follows a login of this client at `origin`.
    pub fn apply_to(&self, origin: &Origin, headers: &HeaderMap) -> bool {
        logs_in(headers) || self.0.lock().contains_key(origin)
    }

    /// Whether a response with these headers offers such a login.
    pub fn are_offered(headers: &HeaderMap) -> bool {
        headers.get_all(WWW_AUTHENTICATE).iter().any(names_scheme)
    }

    /// Takes the connection to `origin`, if it can carry another request.
    pub(super) async fn take(&self, origin: &Origin) -> Option<Connection> {
        let mut connection = self.0.lock().get_mut(origin)?.take()?;
        let is_open = timeout(BUSY_TIMEOUT, connection.is_done()).await;
        is_open.ok()?.then_some(connection)
    }

    pub(super) fn keep(&self, origin: Origin, connection: Connection) {
        let mut connections = self.0.lock();
        if connections.len() >= MAX_ORIGINS && !connections.contains_key(&origin) {
            connections.pop_first();
        }
        connections.insert(origin, Some(connection));
    }
}

/// Whether a request logs its connection in, at the server or at a proxy.
pub(super) fn logs_in(request: &HeaderMap) -> bool {
    [AUTHORIZATION, PROXY_AUTHORIZATION]
        .iter()
        .any(|name| request.get_all(name).iter().any(names_scheme))
}

/// Whether a response says that its connection stays logged in, by whichever scheme.
pub(super) fn stays_logged_in(response: &HeaderMap) -> bool {
    let mut values = response.get_all("persistent-auth").iter();
    values.any(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

fn names_scheme(value: &HeaderValue) -> bool {
    value.as_bytes().split(|byte| *byte == b',').any(|item| {
        let mut words = item.trim_ascii().split(u8::is_ascii_whitespace);
        let word = words.next().unwrap_or_default();
        let mut schemes = SCHEMES.iter();
        schemes.any(|scheme| word.eq_ignore_ascii_case(scheme.as_bytes()))
    })
}
