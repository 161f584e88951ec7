//! The server's request log.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

/// One request and how it was answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedRequest {
    /// GET or HEAD.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// The `Range` header.
    pub range: Option<String>,
    /// The `If-Match` header.
    pub if_match: Option<String>,
    /// Whether the request had an `Authorization` header.
    pub authorized: bool,
    /// The status of the response.
    pub status: u16,
    /// How many bytes of the body were written.
    pub body_bytes: u64,
}

/// The file that the requests go to, a line each. The first line says that the server is ready.
pub(super) struct Log(Mutex<File>);

impl Log {
    pub(super) fn open(path: &Path) -> Self {
        Self(Mutex::new(File::options().append(true).open(path).unwrap()))
    }

    pub(super) fn ready(&self) {
        self.line("ready");
    }

    pub(super) fn note(&self, asked: &LoggedRequest) {
        self.line(&serde_json::to_string(asked).unwrap());
    }

    fn line(&self, text: &str) {
        writeln!(self.0.lock().unwrap(), "{text}").unwrap();
    }
}

/// All requests in the file at `path`.
pub(super) fn read(path: &Path) -> Vec<LoggedRequest> {
    let text = fs::read_to_string(path).unwrap();
    // Ignore a last line that is still being written.
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole
        .lines()
        .skip(1)
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}
