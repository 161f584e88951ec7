//! Servers with content codings, variants and caching directives.

use std::time::Duration;

use dfnode_tests::servers::scripted::ordinary;

use crate::row::{Downloads, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "gz-stored",
        "calls the coding of a `.tar.gz` file `Content-Encoding: gzip`",
        "the file as it is: it stays a `.tar.gz`",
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
        "the same as `Content-Encoding: x-gzip`, with chunks instead of a length",
        "the file as it is",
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
        "says `Vary: Accept-Encoding, User-Agent`, and is asked by each host with another `User-Agent`",
        "the file, at the price of one copy for each `User-Agent`",
        "RFC 9110, 12.5.5",
        Downloads {
            copies: [1.3, 3.8, 2.6],
            ..Downloads::of(|it| it.file_with(&[("Vary", "Accept-Encoding, User-Agent")]))
        },
    ),
    Row::new(
        "private",
        "says `Cache-Control: private, no-store`",
        "the file",
        "RFC 9111, 5.2.2.5",
        Downloads {
            copies: [1.3, 3.6, 2.6],
            ..Downloads::of(|it| it.file_with(&[("Cache-Control", "private, no-store")]))
        },
    ),
    Row::new(
        "no-cache",
        "publishes new versions under one name and says `Cache-Control: no-cache`",
        "the version that is there when somebody asks",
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
        "writes a new page now and then, with `Cache-Control: no-cache` and neither `ETag` nor a length, as a script does",
        "the version that is there when somebody asks",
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
        "publishes a new version every three seconds and says `Cache-Control: max-age=2`",
        "the version that is there when somebody asks: no copy is older than two seconds",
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
        "sends copies of a cache, which are as old as they may be: `Cache-Control: max-age=60`, `Age: 60`",
        "the version that is there when somebody asks",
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
        "publishes a new version now and then and says nothing about caches; `--max-age 4s` asks every three seconds",
        "no copy that is older than `--max-age` says",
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
