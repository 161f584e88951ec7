//! Servers that reset, close, stall or respond slowly.

use std::thread;
use std::time::Duration;

use crate::row::{Curl, Downloads, Row};

/// The timeout for slow servers, with a margin for a busy machine.
const LONG: Duration = Duration::from_mins(2);

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "breaks-once",
        "closes during the first response",
        "the file, resumed",
        "httpie/cli#96; astropy/astropy#8793",
        Downloads {
            curl: Curl::Fails,
            copies: [1.6, 1.6, 2.6],
            ..Downloads::of(|it| {
                if it.turn > 0 {
                    return it.file();
                }
                it.cut_after(2_000_000, false)
            })
        },
    ),
    Row::new(
        "breaks-once-with-reset",
        "resets during the first response",
        "the file, resumed",
        "pyload/pyload#3927",
        Downloads {
            curl: Curl::Fails,
            copies: [1.6, 1.6, 2.6],
            ..Downloads::of(|it| {
                if it.turn > 0 {
                    return it.file();
                }
                it.cut_after(2_000_000, true)
            })
        },
    ),
    Row::new(
        "breaks-once-no-ranges",
        "closes during the first response, and has no ranges",
        "the file, restarted",
        "httpie/cli#96",
        Downloads {
            curl: Curl::Fails,
            // Each host has its own `User-Agent` and checks whether the response depends on it. Without ranges, that
            // check costs extra bytes.
            copies: [1.6, 2.2, 2.6],
            ..Downloads::of(|it| {
                let (etag, content) = (it.etag(), it.content());
                if it.turn > 0 {
                    return it.reply("200 OK", &[("ETag", &etag)], &content);
                }
                let length = content.len().to_string();
                it.head("200 OK", &[("ETag", &etag), ("Content-Length", &length)])?;
                it.close();
                it.body(&content[..2_000_000])
            })
        },
    ),
    Row::new(
        "breaks-each-time",
        "closes after every 1 MB",
        "the file",
        "TheWaWaR/simple-http-server#126",
        Downloads {
            curl: Curl::Fails,
            copies: [2.3, 2.3, 3.3],
            ..Downloads::of(|it| it.cut_after(1_000_000, false))
        },
    ),
    Row::new(
        "closes-politely",
        "always sends `Connection: close`",
        "the file",
        "RFC 9112, 9.6",
        Downloads {
            bytes: 12_000_000,
            ..Downloads::of(|it| {
                it.close();
                it.file_with(&[("Connection", "close")])
            })
        },
    ),
    Row::new(
        "closes-silently",
        "closes after each response without notice",
        "the file, retried at once",
        "hyperium/hyper#2136",
        Downloads {
            bytes: 60_000_000,
            limit: Duration::from_secs(30),
            ..Downloads::of(|it| {
                it.close();
                it.file()
            })
        },
    ),
    Row::new(
        "forgets-connections",
        "resets pooled connections after a restart",
        "the file, on a new connection",
        "hyperium/hyper#2136",
        Downloads {
            rounds: 2,
            bytes: 12_000_000,
            limit: Duration::from_secs(30),
            target: "/files/data-{round}.bin",
            ..Downloads::of(|it| {
                if it.opened_in < it.round() {
                    return it.reset();
                }
                it.file()
            })
        },
    ),
    Row::new(
        "late-first-byte",
        "responds after 33 s",
        "the file, in one request",
        "dragonflyoss/client#1889",
        Downloads {
            bytes: 1_000_000,
            copies: [1.1, 1.1, 4.1],
            limit: LONG,
            ..Downloads::of(|it| {
                thread::sleep(Duration::from_secs(33));
                let (etag, content) = (it.etag(), it.content());
                it.reply("200 OK", &[("ETag", &etag)], &content)
            })
        },
    ),
    Row::new(
        "slow",
        "sends 50 KB/s, without ranges",
        "the file",
        "dragonflyoss/dragonfly#185",
        Downloads {
            bytes: 800_000,
            copies: [1.1, 2.2, 4.1],
            limit: LONG,
            ..Downloads::of(|it| {
                let (etag, content) = (it.etag(), it.content());
                let length = content.len().to_string();
                it.head("200 OK", &[("ETag", &etag), ("Content-Length", &length)])?;
                it.body_slowly(&content, 50_000)
            })
        },
    ),
    Row::new(
        "stalls",
        "pauses for 15 s in the first response",
        "the file",
        "rockdaboot/wget2#239",
        Downloads {
            copies: [1.6, 1.6, 2.6],
            limit: LONG,
            ..Downloads::of(|it| {
                if it.turn > 0 {
                    return it.file();
                }
                let (etag, content) = (it.etag(), it.content());
                let length = content.len().to_string();
                it.head("200 OK", &[("ETag", &etag), ("Content-Length", &length)])?;
                let (first, rest) = content.split_at(content.len() / 2);
                it.body(first)?;
                thread::sleep(Duration::from_secs(15));
                it.body(rest)
            })
        },
    ),
    Row::new(
        "far-away",
        "takes three seconds to each first byte",
        "the file, in a few requests",
        "RFC 9110, 14.2",
        Downloads {
            bytes: 40_000_000,
            // Four requests in a row fit, and five do not.
            limit: Duration::from_secs(15),
            ..Downloads::of(|it| {
                thread::sleep(Duration::from_secs(3));
                it.file()
            })
        },
    ),
    Row::new(
        "one-at-a-time",
        "answers 503 to concurrent requests",
        "the file",
        "aria2/aria2#577",
        Downloads {
            bytes: 9_000_000,
            curl_arguments: &["--retry", "5"],
            copies: [1.3, 1.6, 2.6],
            ..Downloads::of(|it| {
                let is_free = {
                    let mut state = it.state();
                    state.number += 1;
                    state.number == 1
                };
                let written = if is_free {
                    let written = it.file();
                    thread::sleep(Duration::from_millis(200));
                    written
                } else {
                    it.reply("503 Service Unavailable", &[("Retry-After", "1")], b"")
                };
                it.state().number -= 1;
                written
            })
        },
    ),
    Row::new(
        "head-in-pieces",
        "sends its headers byte by byte",
        "the file",
        "RFC 9112, 2.2",
        Downloads {
            bytes: 100_000,
            copies: [1.1, 3.1, 4.1],
            ..Downloads::of(|it| {
                let content = it.content();
                let head = format!(
                    "HTTP/1.1 200 OK\r\nETag: \"5f3c\"\r\nContent-Length: {}\r\n\r\n",
                    content.len()
                );
                for byte in head.bytes() {
                    it.write(&[byte])?;
                    thread::sleep(Duration::from_millis(10));
                }
                it.body(&content)
            })
        },
    ),
];
