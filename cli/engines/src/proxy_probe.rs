//! Checks that the proxy responds before an engine is configured to depend on it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::finding::Finding;

/// The connect and read timeout.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How much of the response is read.
const MAX_ANSWER_BYTES: u64 = 4096;

/// Requests an unknown path and recognizes dfnode by the reason phrase of the 404.
///
/// # Errors
/// If nothing or something else answers.
pub fn check(proxy: SocketAddr) -> Result<(), Finding> {
    let answer = ask(proxy, "/self-test").map_err(|error| {
        let what = format!("nothing answers on {proxy} ({error})");
        Finding::new(
            what,
            "start the node first: `systemctl start dfnode`, or `dfnode run`",
        )
    })?;
    if answer.starts_with("HTTP/1.1 404 dfnode:") {
        return Ok(());
    }
    let what = format!("the server on {proxy} is not dfnode's proxy");
    Err(Finding::new(what, "give the proxy's address with --proxy"))
}

/// Asks the node for its id, which its test registry tells.
pub fn peer(proxy: SocketAddr, test_registry: &str) -> Option<String> {
    let answer = ask(proxy, &format!("/v2/?ns={test_registry}")).ok()?;
    let body: serde_json::Value = answer.split_once("\r\n\r\n")?.1.parse().ok()?;
    Some(body["peer"].as_str()?.to_owned())
}

fn ask(proxy: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&proxy, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
