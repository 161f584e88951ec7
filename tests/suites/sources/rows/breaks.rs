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
        "closes the connection in the middle of the first answer; knows ranges",
        "the file: what has come counts, and the rest is asked for",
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
        "resets the connection in the middle of the first answer; knows ranges",
        "the file: what has come counts, and the rest is asked for",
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
        "closes the connection in the middle of the first answer; knows no ranges",
        "the file, from its beginning once more",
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
        "closes the connection after 1 MB of each answer; knows ranges",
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
        "closes the connection after each answer and says so",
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
        "closes the connection after each answer without saying so",
        "the file: a request on a connection that is gone is sent again at once",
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
        "is restarted: what comes by an older connection is answered with a reset",
        "the file: the request is sent again by a new connection",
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
        "makes the archive first and answers after 33 s",
        "the file, with one request for it",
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
        "gives 50 KB/s and knows no ranges",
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
        "sends half of the first answer, then nothing for 15 s, then the rest",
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
        "needs three seconds for the first byte of each answer",
        "the file, in a few times as long as one answer takes",
        "RFC 9110, 14.2",
        Downloads {
            bytes: 40_000_000,
            limit: Duration::from_secs(14),
            ..Downloads::of(|it| {
                thread::sleep(Duration::from_secs(3));
                it.file()
            })
        },
    ),
    Row::new(
        "one-at-a-time",
        "answers 503 to whoever asks while it still answers somebody",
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
        "sends the head of its answer byte by byte",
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
