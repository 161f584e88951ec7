//! A server that misbehaves at random, but never mislabels data: an `ETag` identifies one version, `Content-Range`
//! matches the body, and truncation is always detectable.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use std::{io, thread};

use dfnode_tests::servers::scripted::Exchange;
use dfnode_tracker::Rng;

use super::case::{Case, Plan, Tag};

/// A date long past.
const LONG_AGO: &str = "Wed, 21 Oct 2015 07:28:00 GMT";
/// The longest stall of a response, in milliseconds. It exceeds the nodes' timeouts.
const MAX_PAUSE_MS: u64 = 1500;

/// The size of each chunk of a chunked body.
const CHUNK_BYTES: usize = 30_000;

/// The number of responses that each case has received.
static TURNS: Mutex<BTreeMap<Case, u64>> = Mutex::new(BTreeMap::new());

/// The URL path of a case.
pub(crate) fn target(case: Case) -> String {
    format!("/{}/{}", case.seed, case.number)
}

/// Drops the counter of a finished case.
pub(crate) fn forget(case: Case) {
    TURNS.lock().unwrap().remove(&case);
}

/// One response under construction.
struct Answer<'a, 'b> {
    it: &'a mut Exchange<'b>,
    plan: Plan,
    rng: Rng,
    content: Vec<u8>,
    headers: Vec<(&'static str, String)>,
}

/// Answers one request of any case.
pub(crate) fn answer(it: &mut Exchange<'_>) -> io::Result<()> {
    // The log is unused here, and would grow with every download.
    it.state().log.clear();
    let mut words = it.request.path().split('/').skip(1).map(str::parse);
    let (Some(Ok(seed)), Some(Ok(number))) = (words.next(), words.next()) else {
        return it.reply("404 Not Found", &[], b"");
    };
    let case = Case { seed, number };
    let turn = {
        let mut turns = TURNS.lock().unwrap();
        let turn = turns.entry(case).or_default();
        *turn += 1;
        *turn - 1
    };
    let plan = case.plan();
    let version = u64::from(plan.changes_at.is_some_and(|change| turn >= change));
    let headers = match plan.tag {
        Tag::Strong => vec![("ETag", format!("\"{version}\""))],
        Tag::Weak => vec![("ETag", "W/\"0\"".to_owned())],
        Tag::Date => vec![("Last-Modified", LONG_AGO.to_owned())],
        Tag::None => Vec::new(),
    };
    let mut answer = Answer {
        it,
        rng: case.rng(turn),
        content: case.content(&plan, version),
        headers,
        plan,
    };
    if answer.rng.below(100) < answer.plan.odd {
        answer.odd()
    } else {
        answer.usual()
    }
}

impl Answer<'_, '_> {
    /// Sends the response of a correct server.
    fn usual(&mut self) -> io::Result<()> {
        let tag = self.headers.first().map(|(_, value)| value.clone());
        let asked = |name| self.it.request.header(name).map(str::to_owned);
        let (only, unless) = match self.plan.tag {
            Tag::Strong | Tag::Weak | Tag::None => (asked("if-match"), asked("if-none-match")),
            Tag::Date => (asked("if-unmodified-since"), asked("if-modified-since")),
        };
        if only.is_some() && only != tag {
            return self.it.reply("412 Precondition Failed", &[], b"");
        }
        if unless.is_some() && unless == tag {
            return self.head("304 Not Modified");
        }
        let all = self.content.len();
        match self.it.request.range(all) {
            _ if !self.plan.ranges => self.whole("200 OK"),
            Some(part) => self.part("206 Partial Content", part.start, part.end, true),
            None if self.it.is_ranged() => {
                self.headers
                    .push(("Content-Range", format!("bytes */{all}")));
                self.sized("416 Range Not Satisfiable", 0..0)
            }
            None => self.whole("200 OK"),
        }
    }

    /// Sends one of the responses that real servers should not send.
    fn odd(&mut self) -> io::Result<()> {
        let all = self.content.len();
        let asked = self.it.request.range(all).unwrap_or(0..all);
        match self.rng.below(26) {
            0..=2 => self.failure(),
            3 | 4 => self.cut(asked.start, asked.end),
            5 => {
                self.pause();
                self.usual()
            }
            6 => self.stall(asked.start, asked.end),
            7 if asked.len() > 1 => {
                let end = asked.start + 1 + self.rng.index(asked.len() - 1);
                self.part("206 Partial Content", asked.start, end, true)
            }
            8 if all > 1 => {
                let start = self.rng.index(all - 1);
                self.part("206 Partial Content", start, all, true)
            }
            9 if !asked.is_empty() => self.part("200 OK", asked.start, asked.end, true),
            10 if all > 0 => self.part("206 Partial Content", 0, all, true),
            11 if !asked.is_empty() => {
                self.part("206 Partial Content", asked.start, asked.end, false)
            }
            12 if self.it.is_ranged() => self.unnamed_part(),
            13 => self.it.reply("416 Range Not Satisfiable", &[], b""),
            14 => self.it.reply("412 Precondition Failed", &[], b""),
            15 => self.head("304 Not Modified"),
            16 => {
                let hop = format!("{}/{}", self.it.request.path(), self.rng.below(1000));
                self.it.redirect("302 Found", &hop)
            }
            17 => {
                self.it
                    .write(b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")?;
                self.usual()
            }
            18 => self.chunked(all, true),
            19 => {
                let end = self.rng.index(all + 1);
                self.chunked(end, false)
            }
            20 => {
                let bytes: Vec<u8> = (0..40)
                    .map(|_| self.rng.below(256).to_le_bytes()[0])
                    .collect();
                self.it.close();
                self.it.write(&bytes)
            }
            21 => {
                self.it.close();
                Ok(())
            }
            22 => self.it.reset(),
            23 => {
                self.it.close();
                self.whole("200 OK")?;
                self.it.write(b"and more than was announced")
            }
            24 => self.whole("203 Non-Authoritative Information"),
            _ => {
                self.headers.push(("Content-Encoding", "gzip".to_owned()));
                self.usual()
            }
        }
    }

    fn failure(&mut self) -> io::Result<()> {
        const STATUSES: [&str; 8] = [
            "500 Internal Server Error",
            "502 Bad Gateway",
            "503 Service Unavailable",
            "503 Service Unavailable",
            "429 Too Many Requests",
            "400 Bad Request",
            "403 Forbidden",
            "404 Not Found",
        ];
        let after = self.rng.below(2).to_string();
        let status = self.rng.pick(&STATUSES);
        self.it.reply(status, &[("Retry-After", &after)], b"no")
    }

    fn pause(&mut self) {
        thread::sleep(Duration::from_millis(self.rng.below(MAX_PAUSE_MS)));
    }

    fn head(&mut self, status: &str) -> io::Result<()> {
        let headers: Vec<_> = self
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        self.it.head(status, &headers)
    }

    fn sized(&mut self, status: &str, bytes: std::ops::Range<usize>) -> io::Result<()> {
        self.headers
            .push(("Content-Length", bytes.len().to_string()));
        self.head(status)?;
        self.it.body(&self.content[bytes])
    }

    fn whole(&mut self, status: &str) -> io::Result<()> {
        self.sized(status, 0..self.content.len())
    }

    /// Sends a part with `Content-Range`, which includes the total length if `tells_total` is set.
    fn part(
        &mut self,
        status: &str,
        start: usize,
        end: usize,
        tells_total: bool,
    ) -> io::Result<()> {
        let total = if tells_total {
            self.content.len().to_string()
        } else {
            "*".to_owned()
        };
        let told = format!("bytes {start}-{}/{total}", end - 1);
        self.headers.push(("Content-Range", told));
        self.sized(status, start..end)
    }

    /// Sends a part without `Content-Range`, which no client can use. Without `Range` in the request it would pass for
    /// the whole: some servers send whole files with status 206.
    fn unnamed_part(&mut self) -> io::Result<()> {
        let start = self.rng.index(self.content.len() + 1);
        self.sized("206 Partial Content", start..self.content.len())
    }

    /// Sends less than it announces, then closes or resets the connection.
    fn cut(&mut self, start: usize, end: usize) -> io::Result<()> {
        let (length, is_part) = (end - start, self.it.is_ranged() && end > start);
        if is_part {
            let told = format!("bytes {start}-{}/{}", end - 1, self.content.len());
            self.headers.push(("Content-Range", told));
        }
        let missing = 1 + self.rng.index(length + 10);
        self.headers
            .push(("Content-Length", length.max(missing).to_string()));
        self.head(if is_part {
            "206 Partial Content"
        } else {
            "200 OK"
        })?;
        let sent = start..start + length.max(missing) - missing;
        self.it.body(&self.content[sent])?;
        if self.rng.below(2) == 0 {
            return self.it.reset();
        }
        self.it.close();
        Ok(())
    }

    /// Sends the requested part with a pause in its middle.
    fn stall(&mut self, start: usize, end: usize) -> io::Result<()> {
        let is_part = self.it.is_ranged() && end > start;
        if is_part {
            let told = format!("bytes {start}-{}/{}", end - 1, self.content.len());
            self.headers.push(("Content-Range", told));
        }
        self.headers
            .push(("Content-Length", (end - start).to_string()));
        self.head(if is_part {
            "206 Partial Content"
        } else {
            "200 OK"
        })?;
        let middle = start + (end - start) / 2;
        self.it.body(&self.content[start..middle])?;
        self.pause();
        self.it.body(&self.content[middle..end])
    }

    /// Sends the first `end` bytes chunked, sometimes with a `Content-Length` that must be ignored. Sends the final
    /// chunk only if `ends` is set.
    fn chunked(&mut self, end: usize, ends: bool) -> io::Result<()> {
        self.headers
            .push(("Transfer-Encoding", "chunked".to_owned()));
        if self.rng.below(2) == 0 {
            // A length on a chunk boundary looks valid to a client that wrongly trusts it.
            let length = match self.rng.below(2) {
                0 => self.rng.below(4) * CHUNK_BYTES as u64,
                _ => self.rng.below(100_000),
            };
            self.headers.push(("Content-Length", length.to_string()));
        }
        self.head("200 OK")?;
        for chunk in self.content[..end].chunks(CHUNK_BYTES) {
            self.it.chunk(chunk)?;
        }
        if ends {
            return self.it.write(b"0\r\n\r\n");
        }
        self.it.close();
        Ok(())
    }
}
