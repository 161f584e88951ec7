//! Servers that report the length of a file late, wrongly, twice or not at all.

use dfnode_tests::servers::scripted::ordinary;

use crate::row::{Curl, Downloads, Ends, Row};

/// The first piece that a download asks for.
const FIRST_RANGE_BYTES: usize = 4 * 1024 * 1024;

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "length-missing",
        "delimits the body by closing",
        "the file",
        "RFC 9112, 6.3",
        Downloads::of(|it| {
            let content = it.content();
            it.head("200 OK", &[("Connection", "close")])?;
            it.close();
            it.body(&content)
        }),
    ),
    Row::new(
        "http-1.0",
        "speaks HTTP/1.0, without ranges or keep-alive",
        "the file",
        "RFC 9112, 9.3",
        Downloads::of(|it| {
            let content = it.content();
            let head = format!(
                "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n",
                content.len()
            );
            it.write(head.as_bytes())?;
            it.close();
            it.body(&content)
        }),
    ),
    Row::new(
        "http-1.0-no-length",
        "speaks HTTP/1.0 without a length",
        "the file",
        "RFC 9112, 6.3",
        Downloads::of(|it| {
            let content = it.content();
            it.write(b"HTTP/1.0 200 OK\r\n\r\n")?;
            it.close();
            it.body(&content)
        }),
    ),
    Row::new(
        "chunked",
        "streams chunks, without ranges",
        "the file",
        "RFC 9112, 7.1",
        Downloads::of(|it| {
            it.head("200 OK", &[("Transfer-Encoding", "chunked")])?;
            for chunk in it.content().chunks(50_000) {
                it.chunk(chunk)?;
            }
            it.write(b"0\r\n\r\n")
        }),
    ),
    Row::new(
        "chunked-with-extras",
        "sends chunk extensions and trailers",
        "the file",
        "RFC 9112, 7.1.1 and 7.1.2",
        Downloads::of(|it| {
            it.head(
                "200 OK",
                &[("Transfer-Encoding", "chunked"), ("Trailer", "X-Checksum")],
            )?;
            for chunk in it.content().chunks(50_000) {
                it.write(format!("{:X};signature=\"a;b\"\r\n", chunk.len()).as_bytes())?;
                it.body(chunk)?;
                it.write(b"\r\n")?;
            }
            it.write(b"0\r\nX-Checksum: 5f3c\r\n\r\n")
        }),
    ),
    Row::new(
        "length-and-chunked",
        "sends chunks with a wrong `Content-Length`",
        "the file",
        "RFC 9112, 6.1; aria2/aria2#473",
        Downloads::of(|it| {
            it.head(
                "200 OK",
                &[
                    ("Content-Length", "2000000"),
                    ("Transfer-Encoding", "chunked"),
                ],
            )?;
            for chunk in it.content().chunks(50_000) {
                it.chunk(chunk)?;
            }
            it.write(b"0\r\n\r\n")
        }),
    ),
    Row::new(
        "length-twice",
        "repeats `Content-Length`",
        "the file",
        "RFC 9112, 6.3; nodejs/node#6517",
        Downloads::of(|it| {
            let content = it.content();
            let length = content.len().to_string();
            it.reply("200 OK", &[("Content-Length", &length)], &content)
        }),
    ),
    Row::new(
        "length-too-long",
        "sends less than `Content-Length`",
        "an error, like curl",
        "RFC 9112, 8",
        Downloads {
            ends: Ends::Failure(&[8]),
            // The proxy has two clients. The first may see all retries, as `get` does, and the second costs two requests.
            copies: [12.0, 36.0, 14.0],
            ..Downloads::of(|it| {
                let content = it.content();
                let length = (content.len() + 1000).to_string();
                it.head("200 OK", &[("Content-Length", &length)])?;
                it.close();
                it.body(&content)
            })
        },
    ),
    Row::new(
        "length-too-short",
        "sends more than `Content-Length`",
        "the announced bytes, like curl",
        "RFC 9112, 6.3",
        Downloads {
            ends: Ends::First(4_900_000),
            ..Downloads::of(|it| {
                let content = it.content();
                it.head(
                    "200 OK",
                    &[("Content-Length", "4900000"), ("Connection", "close")],
                )?;
                it.close();
                it.body(&content)
            })
        },
    ),
    Row::new(
        "chunked-cut",
        "always closes before the last chunk",
        "an error, like curl",
        "RFC 9112, 8",
        Downloads {
            ends: Ends::Failure(&[8]),
            copies: [12.0, 36.0, 12.0],
            ..Downloads::of(|it| {
                let content = it.content();
                it.head("200 OK", &[("Transfer-Encoding", "chunked")])?;
                it.close();
                it.chunk(&content[..3_000_000])
            })
        },
    ),
    Row::new(
        "empty",
        "answers 416 for an empty file",
        "an empty file",
        "RFC 9110, 14.4",
        Downloads {
            bytes: 0,
            ..Downloads::of(ordinary)
        },
    ),
    Row::new(
        "empty-with-200",
        "ignores `Range` for an empty file",
        "an empty file",
        "RFC 9110, 14.2",
        Downloads {
            bytes: 0,
            ..Downloads::of(|it| {
                let etag = it.etag();
                it.reply("200 OK", &[("ETag", &etag)], b"")
            })
        },
    ),
    Row::new(
        "empty-chunked",
        "sends an empty chunked body",
        "an empty file",
        "RFC 9112, 7.1",
        Downloads {
            bytes: 0,
            ..Downloads::of(|it| {
                it.head("200 OK", &[("Transfer-Encoding", "chunked")])?;
                it.write(b"0\r\n\r\n")
            })
        },
    ),
    Row::new(
        "one-byte",
        "has a one-byte file",
        "that byte",
        "RFC 9110, 14.1.2",
        Downloads {
            bytes: 1,
            copies: [1.1, 3.1, 4.1],
            ..Downloads::of(ordinary)
        },
    ),
    Row::new(
        "four-mib-less-one",
        "has a file one byte shorter than the first range",
        "the file",
        "RFC 9110, 14.1.2",
        Downloads {
            bytes: FIRST_RANGE_BYTES - 1,
            ..Downloads::of(ordinary)
        },
    ),
    Row::new(
        "four-mib",
        "has a file of exactly the first range",
        "the file",
        "RFC 9110, 14.1.2",
        Downloads {
            bytes: FIRST_RANGE_BYTES,
            ..Downloads::of(ordinary)
        },
    ),
    Row::new(
        "four-mib-and-one",
        "has a file one byte longer",
        "the file",
        "RFC 9110, 14.1.2",
        Downloads {
            bytes: FIRST_RANGE_BYTES + 1,
            ..Downloads::of(ordinary)
        },
    ),
    Row::new(
        "length-wrong-in-part",
        "gives a range the whole file's `Content-Length`, and closes",
        "the file",
        "RFC 9110, 8.6",
        Downloads {
            curl: Curl::Same,
            copies: [2.3, 2.3, 4.3],
            ..Downloads::of(|it| {
                let Some(range) = it.range() else {
                    return it.file();
                };
                let (etag, content) = (it.etag(), it.content());
                let all = content.len();
                let told = format!("bytes {}-{}/{all}", range.start, range.end - 1);
                let length = all.to_string();
                it.head(
                    "206 Partial Content",
                    &[
                        ("ETag", &etag),
                        ("Content-Range", &told),
                        ("Content-Length", &length),
                    ],
                )?;
                it.close();
                it.body(&content[range])
            })
        },
    ),
];
