//! Unusual response headers and URLs.

use std::fmt::Write as _;
use std::thread;
use std::time::Duration;

use dfnode_tests::servers::scripted::ordinary;

use crate::row::{Downloads, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "early-hints",
        "sends 103 Early Hints",
        "the file",
        "RFC 9110, 15.2",
        Downloads::of(|it| {
            it.write(b"HTTP/1.1 103 Early Hints\r\nLink: </style.css>; rel=preload\r\n\r\n")?;
            it.file()
        }),
    ),
    Row::new(
        "continue-unasked",
        "sends an unsolicited `100 Continue`",
        "the file",
        "RFC 9110, 15.2",
        Downloads::of(|it| {
            it.write(b"HTTP/1.1 100 Continue\r\n\r\n")?;
            thread::sleep(Duration::from_millis(500));
            it.file()
        }),
    ),
    Row::new(
        "many-headers",
        "sends 300 headers",
        "the file",
        "hyperium/hyper#3283; SergejJurecko/mio_httpc#32",
        Downloads::of(|it| {
            let names: Vec<String> = (0..300).map(|number| format!("X-Note-{number}")).collect();
            let headers: Vec<_> = names.iter().map(|name| (name.as_str(), "5f3c")).collect();
            it.file_with(&headers)
        }),
    ),
    Row::new(
        "long-header",
        "sends a 60,000-byte header",
        "the file",
        "hyperium/hyper#3283",
        Downloads::of(|it| {
            let policy = "x".repeat(60_000);
            it.file_with(&[("Content-Security-Policy", &policy)])
        }),
    ),
    Row::new(
        "folded-header",
        "folds a header line",
        "the file",
        "RFC 9112, 5.2",
        Downloads::of(|it| {
            it.file_with(&[(
                "Content-Disposition",
                "attachment;\r\n filename=\"data.bin\"",
            )])
        }),
    ),
    Row::new(
        "odd-spelling",
        "sends lowercase headers, without spaces or a reason phrase",
        "the file",
        "RFC 9112, 4 and 5",
        Downloads::of(|it| {
            let content = it.content();
            let mut head = String::from("HTTP/1.1 200 \r\n");
            write!(
                head,
                "etag:\"5f3c\"\r\ncontent-length:{}\r\n\r\n",
                content.len()
            )
            .unwrap();
            it.write(head.as_bytes())?;
            it.body(&content)
        }),
    ),
    Row::new(
        "no-reason",
        "ends the status line after the code",
        "the file",
        "RFC 9112, 4",
        Downloads::of(|it| {
            let content = it.content();
            let head = format!("HTTP/1.1 200\r\nContent-Length: {}\r\n\r\n", content.len());
            it.write(head.as_bytes())?;
            it.body(&content)
        }),
    ),
    Row::new(
        "bare-line-feeds",
        "ends header lines with bare LF",
        "the file",
        "RFC 9112, 2.2",
        Downloads::of(|it| {
            let content = it.content();
            let head = format!("HTTP/1.1 200 OK\nContent-Length: {}\n\n", content.len());
            it.write(head.as_bytes())?;
            it.body(&content)
        }),
    ),
    Row::new(
        "space-before-colon",
        "puts a space before a header's colon",
        "the file",
        "RFC 9112, 5.1",
        Downloads::of(|it| it.file_with(&[("X-Powered-By ", "5f3c")])),
    ),
    Row::new(
        "name-in-latin-1",
        "sends a Latin-1 file name",
        "the file",
        "RFC 9110, 5.5",
        Downloads::of(|it| {
            let (etag, content) = (it.etag(), it.content());
            let mut head =
                b"HTTP/1.1 200 OK\r\nContent-Disposition: attachment; filename=caf".to_vec();
            head.push(0xE9);
            write_into(
                &mut head,
                &format!(
                    "\r\nETag: {etag}\r\nContent-Length: {}\r\n\r\n",
                    content.len()
                ),
            );
            it.write(&head)?;
            it.body(&content)
        }),
    ),
    Row::new(
        "address-with-space",
        "has the path `/files/100%25%20sure.bin`",
        "the file; the URL is unchanged",
        "RFC 9110, 4.2.3",
        Downloads {
            target: "/files/100%25%20sure.bin",
            ..Downloads::of(|it| match it.request.path() {
                "/files/100%25%20sure.bin" => it.file(),
                _ => it.reply("404 Not Found", &[], b""),
            })
        },
    ),
    Row::new(
        "address-with-signs",
        "distinguishes `+`, `%2B` and lowercase escapes",
        "the file; the URL is unchanged",
        "RFC 9110, 4.2.3",
        Downloads {
            target: "/files/a+b%2Bc%2fd~e(1)!.bin?x=1+2&y=%c3%a9&z",
            ..Downloads::of(|it| match it.request.target.as_str() {
                "/files/a+b%2Bc%2fd~e(1)!.bin?x=1+2&y=%c3%a9&z" => it.file(),
                _ => it.reply("404 Not Found", &[], b""),
            })
        },
    ),
    Row::new(
        "address-of-2000-signs",
        "has signatures of 2,000 characters",
        "the file",
        "RFC 9110, 4.1",
        Downloads {
            target: "/files/data.bin?ticket={long}",
            ..Downloads::of(ordinary)
        },
    ),
];

fn write_into(head: &mut Vec<u8>, text: &str) {
    head.extend_from_slice(text.as_bytes());
}
