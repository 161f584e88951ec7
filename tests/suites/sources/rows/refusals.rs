//! Servers that refuse requests, temporarily or permanently, or require authentication.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dfnode_tests::servers::scripted::{Script, Source};

use crate::client::get;
use crate::cluster::Cluster;
use crate::row::{Curl, Downloads, Ends, Row, Trial};
use crate::special::expect;
use crate::ways::content;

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
    Row {
        name: "one-request",
        server: "answers one request for a URL",
        expected: "the file for `get`, if its query names a token or ticket, if the host has no peers, or with `--source-only`",
        basis: "RFC 9110, 15.5.11",
        trial: Trial::Special(|cluster| {
            let once: Script = |it| match it.turn {
                0 => it.file(),
                _ => it.reply("410 Gone", &[], b""),
            };
            gets_the_file(cluster, once, "/file?ticket=1", &[])?;
            gets_the_file(cluster, once, "/1/file", &["--source-only"])
        }),
    },
    Row {
        name: "two-requests",
        server: "answers two requests, slowly",
        expected: "the file for `get`",
        basis: "RFC 6585, 4",
        trial: Trial::Special(|cluster| {
            let twice: Script = |it| match it.turn {
                0 | 1 => it.file_slowly(3_000_000),
                _ => it.reply("429 Too Many Requests", &[("Retry-After", "600")], b""),
            };
            gets_the_file(cluster, twice, "/file", &[])
        }),
    },
    Row {
        name: "one-connection",
        server: "answers 403 to concurrent requests",
        expected: "the file for `get`",
        basis: "RFC 9110, 15.5.4",
        trial: Trial::Special(|cluster| {
            let alone: Script = |it| {
                if std::mem::replace(&mut it.state().number, 1) == 1 {
                    return it.reply("403 Forbidden", &[], b"");
                }
                let written = it.file_slowly(8_000_000);
                it.state().number = 0;
                written
            };
            gets_the_file(cluster, alone, "/file", &[])
        }),
    },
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

/// Downloads a file that is long enough for a trial of several connections.
fn gets_the_file(
    cluster: &Cluster,
    script: Script,
    target: &str,
    arguments: &[&str],
) -> Result<String, String> {
    let bytes = Arc::new(content(target, 0, 36_000_000));
    let source = Source::start(script, vec![Arc::clone(&bytes)], None);
    let url = source.http() + target;
    let got = get(
        cluster,
        cluster.node(0),
        &url,
        arguments,
        Duration::from_secs(90),
    );
    expect(got.bytes.as_ref() == Some(&bytes), target, &got)?;
    Ok(format!("{} requests", source.log().len()))
}
