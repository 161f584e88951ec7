//! Servers with content codings, variants and caching directives.

use std::time::Duration;

use dfnode_tests::servers::scripted::ordinary;

use crate::row::{Downloads, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "gz-stored",
        "labels a `.tar.gz` with `Content-Encoding: gzip`",
        "the file, not decoded",
        "qutebrowser/qutebrowser#4684; conan-io/conan#1901",
        Downloads {
            target: "/files/source.tar.gz",
            ..Downloads::of(|it| {
                it.file_with(&[
                    ("Content-Encoding", "gzip"),
                    ("Content-Type", "application/x-tar"),
                ])
            })
        },
    ),
    Row::new(
        "gz-stored-x-gzip",
        "the same with `x-gzip` and chunks",
        "the file, not decoded",
        "conan-io/conan#12813",
        Downloads {
            target: "/files/source.tgz",
            ..Downloads::of(|it| {
                it.head(
                    "200 OK",
                    &[
                        ("Content-Encoding", "x-gzip"),
                        ("Transfer-Encoding", "chunked"),
                    ],
                )?;
                for chunk in it.content().chunks(100_000) {
                    it.chunk(chunk)?;
                }
                it.write(b"0\r\n\r\n")
            })
        },
    ),
    Row::new(
        "vary",
        "sends `Vary: Accept-Encoding, User-Agent`",
        "one copy per `User-Agent`",
        "RFC 9110, 12.5.5",
        Downloads {
            copies: [1.3, 3.8, 2.6],
            ..Downloads::of(|it| it.file_with(&[("Vary", "Accept-Encoding, User-Agent")]))
        },
    ),
    Row::new(
        "private",
        "sends `Cache-Control: private, no-store`",
        "the file",
        "RFC 9111, 5.2.2.5",
        Downloads {
            copies: [1.3, 3.6, 2.6],
            ..Downloads::of(|it| it.file_with(&[("Cache-Control", "private, no-store")]))
        },
    ),
    Row::new(
        "no-cache",
        "changes a file with `Cache-Control: no-cache`",
        "the current version",
        "RFC 9111, 5.2.2.4",
        Downloads {
            bytes: 50_000,
            rounds: 3,
            copies: [1.3, 3.3, 4.3],
            ..Downloads::of(|it| it.file_with(&[("Cache-Control", "no-cache")]))
        },
    ),
    Row::new(
        "no-cache-no-validator",
        "the same without ETag or length",
        "the current version",
        "RFC 9111, 5.2.2.4",
        Downloads {
            bytes: 50_000,
            rounds: 3,
            pause: Duration::from_secs(3),
            // Each host asks whether the page depends on its `User-Agent`, and gets all of so small a page.
            copies: [1.3, 6.3, 4.3],
            ..Downloads::of(|it| {
                let headers = [
                    ("Cache-Control", "no-cache"),
                    ("Transfer-Encoding", "chunked"),
                ];
                it.head("200 OK", &headers)?;
                it.chunk(&it.content())?;
                it.write(b"0\r\n\r\n")
            })
        },
    ),
    Row::new(
        "max-age",
        "changes a file with `Cache-Control: max-age=2`",
        "a version at most 2 s old",
        "RFC 9111, 5.2.2.1",
        Downloads {
            bytes: 50_000,
            rounds: 3,
            pause: Duration::from_secs(3),
            copies: [1.3, 3.3, 4.3],
            ..Downloads::of(|it| it.file_with(&[("Cache-Control", "max-age=2")]))
        },
    ),
    Row::new(
        "age",
        "sends `Cache-Control: max-age=60` and `Age: 60`",
        "the current version",
        "RFC 9111, 4.2.3",
        Downloads {
            bytes: 50_000,
            rounds: 2,
            copies: [1.3, 3.3, 4.3],
            ..Downloads::of(|it| it.file_with(&[("Cache-Control", "max-age=60"), ("Age", "60")]))
        },
    ),
    Row::new(
        "polled",
        "changes a file without cache headers",
        "a version within `--max-age`",
        "RFC 9111, 4.2.2",
        Downloads {
            bytes: 50_000,
            rounds: 4,
            pause: Duration::from_secs(5),
            get_arguments: &["--max-age", "4s"],
            copies: [1.3, 3.3, 4.3],
            ..Downloads::of(ordinary)
        },
    ),
];
