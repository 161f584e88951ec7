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
        "sends 103 with hints for browsers before the answer",
        "the file",
        "RFC 9110, 15.2",
        Downloads::of(|it| {
            it.write(b"HTTP/1.1 103 Early Hints\r\nLink: </style.css>; rel=preload\r\n\r\n")?;
            it.file()
        }),
    ),
    Row::new(
        "continue-unasked",
        "sends `100 Continue` though nobody waits for it, and the answer half a second later",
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
        "sends 300 lines of headers",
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
        "sends a header of 60,000 bytes",
        "the file",
        "hyperium/hyper#3283",
        Downloads::of(|it| {
            let policy = "x".repeat(60_000);
            it.file_with(&[("Content-Security-Policy", &policy)])
        }),
    ),
    Row::new(
        "folded-header",
        "continues a header in the next line",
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
        "writes names of headers in small letters, no space behind the colon and no reason behind the status",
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
        "ends the status line behind the number: `HTTP/1.1 200`",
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
        "ends the lines of its head with a line feed alone",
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
        "writes a space before the colon of a header",
        "the file",
        "RFC 9112, 5.1",
        Downloads::of(|it| it.file_with(&[("X-Powered-By ", "5f3c")])),
    ),
    Row::new(
        "name-in-latin-1",
        "tells the name of the file in Latin-1",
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
        "has a file whose name has a space and a percent sign: `/files/100%25%20sure.bin`",
        "the file, asked for as the URL is written",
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
        "tells apart `+`, `%2B`, `%2f` and small letters in escapes",
        "the file, asked for as the URL is written",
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
        "signs its addresses with 2,000 characters",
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
