//! Servers that refuse requests, temporarily or permanently, or require authentication.

use std::time::{Duration, SystemTime};

use crate::row::{Curl, Downloads, Ends, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "not-found",
        "has nothing at this address",
        "exit code 4 and no file",
        "RFC 9110, 15.5.5",
        Downloads {
            ends: Ends::Failure(&[4]),
            ..Downloads::of(|it| it.reply("404 Not Found", &[], b"<html>no such page</html>"))
        },
    ),
    Row::new(
        "forbidden",
        "answers 403 to everybody",
        "exit code 3 and no file",
        "RFC 9110, 15.5.4",
        Downloads {
            ends: Ends::Failure(&[3]),
            ..Downloads::of(|it| it.reply("403 Forbidden", &[], b"no"))
        },
    ),
    Row::new(
        "gone",
        "answers 410: the file was there once",
        "exit code 3 and no file",
        "RFC 9110, 15.5.11",
        Downloads {
            ends: Ends::Failure(&[3]),
            ..Downloads::of(|it| it.reply("410 Gone", &[], b""))
        },
    ),
    Row::new(
        "broken",
        "fails with 500 each time",
        "exit code 8 and no file",
        "RFC 9110, 15.6.1",
        Downloads {
            ends: Ends::Failure(&[8]),
            ..Downloads::of(|it| it.reply("500 Internal Server Error", &[], b""))
        },
    ),
    Row::new(
        "broken-once",
        "fails with 502 the first time",
        "the file: curl does not try again, dfnode does",
        "RFC 9110, 15.6.3",
        Downloads {
            curl: Curl::Fails,
            ..Downloads::of(|it| match it.turn {
                0 => it.reply("502 Bad Gateway", &[], b""),
                _ => it.file(),
            })
        },
    ),
    Row::new(
        "busy-seconds",
        "answers 429 with `Retry-After: 3`, and the file after that time",
        "the file: dfnode waits as long as it is told",
        "RFC 9110, 10.2.3",
        Downloads {
            curl: Curl::Fails,
            ..Downloads::of(|it| {
                if it.since_first() < Duration::from_secs(3) {
                    return it.reply("429 Too Many Requests", &[("Retry-After", "3")], b"");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "busy-date",
        "answers 503 with a date in `Retry-After`, and the file after that time",
        "the file: dfnode waits as long as it is told",
        "RFC 9110, 10.2.3",
        Downloads {
            curl: Curl::Fails,
            ..Downloads::of(|it| {
                if it.since_first() < Duration::from_secs(3) {
                    let when = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3));
                    return it.reply("503 Service Unavailable", &[("Retry-After", &when)], b"");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "few-requests",
        "answers 429 to a host that sends more than four requests in ten seconds",
        "the file: a download of a big file is few requests",
        "aria2/aria2#518",
        Downloads {
            bytes: 40_000_000,
            copies: [1.3, 1.3, 2.3],
            limit: Duration::from_secs(90),
            ..Downloads::of(|it| {
                let now = it.since_start();
                let mut asked = it.of_this_host();
                asked.retain(|asked| now.saturating_sub(asked.at) < Duration::from_secs(10));
                if asked.len() > 4 {
                    return it.reply("429 Too Many Requests", &[("Retry-After", "5")], b"");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "basic",
        "wants a name and a password, and says so with 401 first",
        "the file, by the name and password of the URL",
        "RFC 9110, 11.6.1",
        Downloads {
            user: "alice:s%20ecret@",
            ..Downloads::of(|it| {
                if it.request.header("authorization") != Some("Basic YWxpY2U6cyBlY3JldA==") {
                    let realm = [("WWW-Authenticate", "Basic realm=\"files\"")];
                    return it.reply("401 Unauthorized", &realm, b"");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "token",
        "gives the file to who shows a token in a header",
        "the file",
        "RFC 9110, 11.6.2",
        Downloads {
            headers: &["Authorization: Bearer 5f3c"],
            ..Downloads::of(|it| {
                if it.request.header("authorization") != Some("Bearer 5f3c") {
                    return it.reply("401 Unauthorized", &[("WWW-Authenticate", "Bearer")], b"");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "token-wrong",
        "answers 401 to a token that it does not know",
        "exit code 3 and no file",
        "RFC 9110, 15.5.2",
        Downloads {
            headers: &["Authorization: Bearer old"],
            ends: Ends::Failure(&[3]),
            ..Downloads::of(|it| {
                it.reply("401 Unauthorized", &[("WWW-Authenticate", "Bearer")], b"")
            })
        },
    ),
    Row::new(
        "token-short-lived",
        "judges a token when a request begins; it counts for three seconds, and the download takes longer",
        "the file: what was allowed is sent to its end",
        "distribution/distribution, docs/spec/auth/token.md",
        Downloads {
            bytes: 24_000_000,
            headers: &["Authorization: Bearer 5f3c"],
            copies: [1.6, 3.6, 2.6],
            limit: Duration::from_secs(90),
            ..Downloads::of(|it| {
                if it.since_first() > Duration::from_secs(3) {
                    return it.reply("401 Unauthorized", &[("WWW-Authenticate", "Bearer")], b"");
                }
                it.file_slowly(1_500_000)
            })
        },
    ),
];
