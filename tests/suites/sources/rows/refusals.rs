//! Servers that refuse requests, temporarily or permanently, or require authentication.

use std::time::{Duration, SystemTime};

use crate::row::{Curl, Downloads, Ends, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "not-found",
        "answers 404",
        "exit code 4",
        "RFC 9110, 15.5.5",
        Downloads {
            ends: Ends::Failure(&[4]),
            ..Downloads::of(|it| it.reply("404 Not Found", &[], b"<html>no such page</html>"))
        },
    ),
    Row::new(
        "forbidden",
        "answers 403",
        "exit code 3",
        "RFC 9110, 15.5.4",
        Downloads {
            ends: Ends::Failure(&[3]),
            ..Downloads::of(|it| it.reply("403 Forbidden", &[], b"no"))
        },
    ),
    Row::new(
        "gone",
        "answers 410",
        "exit code 3",
        "RFC 9110, 15.5.11",
        Downloads {
            ends: Ends::Failure(&[3]),
            ..Downloads::of(|it| it.reply("410 Gone", &[], b""))
        },
    ),
    Row::new(
        "broken",
        "always answers 500",
        "exit code 8",
        "RFC 9110, 15.6.1",
        Downloads {
            ends: Ends::Failure(&[8]),
            ..Downloads::of(|it| it.reply("500 Internal Server Error", &[], b""))
        },
    ),
    Row::new(
        "broken-once",
        "answers 502 once",
        "the file, unlike curl",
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
        "answers 429 with `Retry-After: 3`",
        "the file, after that time",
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
        "answers 503 with a date in `Retry-After`",
        "the file, after that time",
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
        "answers 429 above four requests in ten seconds",
        "the file",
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
        "challenges for Basic authentication",
        "the file, with the URL's login",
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
        "requires a token header",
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
        "answers 401 to an unknown token",
        "exit code 3",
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
        "has tokens that expire during the response",
        "the file",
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
