//! One request and its response, as a script writes it.

use std::fmt::Write as _;
use std::io;
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::thread;
use std::time::{Duration, SystemTime};

use super::{Ending, LoggedRequest, Shared, State, Wire};
use crate::http::Request;

/// The size of each write. The server notices a closed connection between writes.
const SLICE_BYTES: usize = 64 * 1024;

/// One request, and the means to answer it.
pub struct Exchange<'a> {
    /// The request to answer.
    pub request: &'a Request,
    /// The number of earlier requests to this server.
    pub turn: usize,
    /// The round in which the connection was opened.
    pub opened_in: usize,
    pub(super) wire: &'a mut dyn Wire,
    pub(super) socket: &'a TcpStream,
    pub(super) shared: &'a Arc<Shared>,
    pub(super) pace: Option<u32>,
    pub(super) ends: Ending,
}

impl Exchange<'_> {
    /// Returns how often the content was replaced.
    pub fn round(&self) -> usize {
        self.shared.round.load(Ordering::SeqCst)
    }

    /// The current content.
    pub fn content(&self) -> Arc<Vec<u8>> {
        self.content_of(self.round())
    }

    /// The content of another round.
    pub fn content_of(&self, round: usize) -> Arc<Vec<u8>> {
        let contents = &self.shared.contents;
        Arc::clone(&contents[round.min(contents.len() - 1)])
    }

    /// A strong `ETag` derived from the content.
    pub fn etag(&self) -> String {
        format!("\"{}\"", &self.digest()[..16])
    }

    /// The SHA-256 of the current content, in hex.
    pub fn digest(&self) -> String {
        self.shared.digest()
    }

    /// Returns the script's state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap()
    }

    /// The time since the server was started.
    pub fn since_start(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// The requests that this host has sent so far, the current one included.
    pub fn of_this_host(&self) -> Vec<LoggedRequest> {
        let by = self.request.header("user-agent");
        let state = self.state();
        let own = state.log.iter().filter(|asked| asked.by.as_deref() == by);
        own.cloned().collect()
    }

    /// The time since this host asked for the first time.
    pub fn since_first(&self) -> Duration {
        let first = self.of_this_host().first().map(|first| first.at);
        self.since_start().saturating_sub(first.unwrap_or_default())
    }

    /// Returns `http://localhost:PORT`: the same server as another origin.
    pub fn other_origin(&self) -> String {
        format!("http://localhost:{}", self.shared.http)
    }

    /// Returns `https://localhost:PORT`, where the same server speaks TLS.
    pub fn https(&self) -> String {
        format!("https://localhost:{}", self.shared.https)
    }

    /// The part of the content that the request asks for, if it does so with one range that exists.
    pub fn range(&self) -> Option<Range<usize>> {
        self.request.range(self.content().len())
    }

    /// Returns whether the request has a `Range` header.
    pub fn is_ranged(&self) -> bool {
        self.request.header("range").is_some()
    }

    /// Writes bytes that are no part of a body.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.wire.write_all(bytes)?;
        self.wire.flush()
    }

    /// Writes a status line, such as `200 OK`, and headers. Adds the current `Date` unless `headers` has one.
    pub fn head(&mut self, status: &str, headers: &[(&str, &str)]) -> io::Result<()> {
        let mut head = format!("HTTP/1.1 {status}\r\n");
        if !headers.iter().any(|(name, _)| *name == "Date") {
            let now = httpdate::fmt_http_date(SystemTime::now());
            write!(head, "Date: {now}\r\n").unwrap();
        }
        for (name, value) in headers {
            write!(head, "{name}: {value}\r\n").unwrap();
        }
        head.push_str("\r\n");
        self.write(head.as_bytes())
    }

    /// Writes bytes of a body and counts them.
    pub fn body(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.request.method == "HEAD" {
            return Ok(());
        }
        let slice = self.pace.map_or(SLICE_BYTES, |pace| pace as usize / 10);
        for slice in bytes.chunks(slice) {
            self.wire.write_all(slice)?;
            self.shared
                .sent
                .fetch_add(slice.len() as u64, Ordering::SeqCst);
            if self.pace.is_some() {
                self.wire.flush()?;
                thread::sleep(Duration::from_millis(100));
            }
        }
        self.wire.flush()
    }

    /// Writes bytes of a body at a limited rate.
    pub fn body_slowly(&mut self, bytes: &[u8], bytes_per_sec: u32) -> io::Result<()> {
        self.pace = Some(bytes_per_sec);
        self.body(bytes)
    }

    /// Writes a body as one chunk of `Transfer-Encoding: chunked`.
    pub fn chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(format!("{:x}\r\n", bytes.len()).as_bytes())?;
        self.body(bytes)?;
        self.write(b"\r\n")
    }

    /// A whole response with its length.
    pub fn reply(&mut self, status: &str, headers: &[(&str, &str)], body: &[u8]) -> io::Result<()> {
        let length = body.len().to_string();
        let mut headers = headers.to_vec();
        headers.push(("Content-Length", &length));
        self.head(status, &headers)?;
        self.body(body)
    }

    /// A redirect.
    pub fn redirect(&mut self, status: &str, location: &str) -> io::Result<()> {
        self.reply(status, &[("Location", location)], b"")
    }

    /// Answers as an ordinary file server does: with ranges, a strong `ETag`, and conditional requests.
    pub fn file(&mut self) -> io::Result<()> {
        self.file_with(&[])
    }

    /// Like [`file`](Self::file), with additional headers. An `ETag` replaces the strong one; an empty one removes it.
    pub fn file_with(&mut self, headers: &[(&str, &str)]) -> io::Result<()> {
        let own = self.etag();
        let told = headers.iter().find(|(name, _)| *name == "ETag");
        let etag = told.map_or(own.as_str(), |(_, etag)| etag).to_owned();
        let date = headers.iter().find(|(name, _)| *name == "Last-Modified");
        let date = date.map(|(_, date)| *date);
        let asked = |name| self.request.header(name);
        // A weak tag never matches here: RFC 9110, 13.1.1.
        let is_it = |wanted: &str| wanted == "*" || wanted == etag && !etag.starts_with("W/");
        let is_another = match asked("if-match") {
            Some(wanted) => !is_it(wanted),
            None => asked("if-unmodified-since").is_some_and(|wanted| Some(wanted) != date),
        };
        if is_another {
            return self.reply("412 Precondition Failed", &[], b"");
        }
        let is_known = match asked("if-none-match") {
            Some(known) => known == etag && !etag.is_empty(),
            None => asked("if-modified-since").is_some_and(|known| Some(known) == date),
        };
        if is_known {
            let mut headers = without_etag(headers);
            if !etag.is_empty() {
                headers.push(("ETag", &etag));
            }
            return self.head("304 Not Modified", &headers);
        }
        let mut headers = without_etag(headers);
        headers.push(("Accept-Ranges", "bytes"));
        if !etag.is_empty() {
            headers.push(("ETag", &etag));
        }
        self.ranged(&headers)
    }

    /// Like [`file`](Self::file), at a limited rate.
    pub fn file_slowly(&mut self, bytes_per_sec: u32) -> io::Result<()> {
        self.pace = Some(bytes_per_sec);
        self.file()
    }

    /// Sends the content or the requested range, with only these headers and those for framing.
    pub fn ranged(&mut self, headers: &[(&str, &str)]) -> io::Result<()> {
        let content = self.content();
        if !self.is_ranged() {
            return self.reply("200 OK", headers, &content);
        }
        let Some(range) = self.range() else {
            let total = format!("bytes */{}", content.len());
            let mut headers = headers.to_vec();
            headers.push(("Content-Range", &total));
            return self.reply("416 Range Not Satisfiable", &headers, b"");
        };
        self.part("206 Partial Content", headers, range)
    }

    /// Sends a part of the content with its `Content-Range`.
    pub fn part(
        &mut self,
        status: &str,
        headers: &[(&str, &str)],
        range: Range<usize>,
    ) -> io::Result<()> {
        let content = self.content();
        let told = format!("bytes {}-{}/{}", range.start, range.end - 1, content.len());
        let mut headers = headers.to_vec();
        headers.push(("Content-Range", &told));
        self.reply(status, &headers, &content[range])
    }

    /// Sends at most `bytes` of an ordinary response, then closes or resets the connection.
    pub fn cut_after(&mut self, bytes: usize, by_reset: bool) -> io::Result<()> {
        let (etag, content) = (self.etag(), self.content());
        let range = self.range();
        let told = range
            .as_ref()
            .map(|range| format!("bytes {}-{}/{}", range.start, range.end - 1, content.len()));
        let part = &content[range.unwrap_or(0..content.len())];
        let length = part.len().to_string();
        let mut headers = vec![("ETag", etag.as_str()), ("Content-Length", &length)];
        let mut status = "200 OK";
        if let Some(told) = &told {
            status = "206 Partial Content";
            headers.push(("Content-Range", told));
        }
        self.head(status, &headers)?;
        self.body(&part[..part.len().min(bytes)])?;
        if by_reset && part.len() > bytes {
            return self.reset();
        }
        self.close();
        Ok(())
    }

    /// Closes the connection gracefully once this response is written.
    pub fn close(&mut self) {
        self.ends = Ending::Close;
    }

    /// Closes the connection after this response, without a TLS `close_notify`.
    pub fn vanish(&mut self) {
        self.ends = Ending::Vanish;
    }

    /// Breaks the connection with a reset.
    pub fn reset(&mut self) -> io::Result<()> {
        let at_once = Some(Duration::ZERO);
        rustix::net::sockopt::set_socket_linger(self.socket, at_once)?;
        self.ends = Ending::Vanish;
        Ok(())
    }
}

fn without_etag<'a>(headers: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let mut kept = headers.to_vec();
    kept.retain(|(name, _)| *name != "ETag");
    kept
}
