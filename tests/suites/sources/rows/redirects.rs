//! Servers that redirect.

use std::thread;
use std::time::Duration;

use crate::row::{Downloads, Ends, Row};

/// The lifetime of a signed URL in these rows.
const SIGNED_FOR: Duration = Duration::from_secs(2);

/// `/files/模型 café.bin`, as requests write it.
const UTF8_PATH: &str = "/files/%E6%A8%A1%E5%9E%8B%20caf%C3%A9.bin";

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "redirect-relative",
        "sends a relative `Location`",
        "the file",
        "RFC 9110, 10.2.2",
        Downloads::of(|it| match it.request.path() {
            "/files/data.bin" => it.redirect("302 Found", "../store/data.bin"),
            "/store/data.bin" => it.file(),
            _ => it.reply("404 Not Found", &[], b""),
        }),
    ),
    Row::new(
        "redirect-kinds",
        "chains 301, 302, 303, 307 and 308",
        "the file",
        "RFC 9110, 15.4",
        Downloads::of(|it| match it.request.path() {
            "/files/data.bin" => it.redirect("301 Moved Permanently", "/2"),
            "/2" => it.redirect("302 Found", "/3"),
            "/3" => it.redirect("303 See Other", "/7"),
            "/7" => it.redirect("307 Temporary Redirect", "/8"),
            "/8" => it.redirect("308 Permanent Redirect", "/store/data.bin"),
            _ => it.file(),
        }),
    ),
    Row::new(
        "redirect-utf8",
        "sends raw UTF-8 in `Location`",
        "the file",
        "whatwg/fetch#883; sqdshguy/wreq-js#218",
        Downloads::of(|it| match it.request.path() {
            "/files/data.bin" => it.redirect("302 Found", "/files/模型 café.bin"),
            // Percent escapes are case-insensitive.
            path if path.eq_ignore_ascii_case(UTF8_PATH) => it.file(),
            _ => it.reply("404 Not Found", &[], b""),
        }),
    ),
    Row::new(
        "redirect-space",
        "sends a space in `Location`",
        "the file",
        "whatwg/fetch#883",
        Downloads::of(|it| match it.request.path() {
            "/files/data.bin" => it.redirect("302 Found", "/files/a b.bin"),
            "/files/a%20b.bin" => it.file(),
            _ => it.reply("404 Not Found", &[], b""),
        }),
    ),
    Row::new(
        "redirect-cookie",
        "requires the cookie that its redirect sets",
        "the file, like wget",
        "Homebrew/brew#11790",
        Downloads {
            // curl keeps cookies between two requests only when told so.
            curl_arguments: &["-b", ""],
            ..Downloads::of(|it| match it.request.path() {
                "/files/data.bin" => it.reply(
                    "302 Found",
                    &[("Location", "/store"), ("Set-Cookie", "visit=5f3c; Path=/")],
                    b"",
                ),
                _ if it.request.header("cookie") == Some("visit=5f3c") => it.file(),
                _ => it.reply("403 Forbidden", &[], b"no cookie"),
            })
        },
    ),
    Row::new(
        "redirect-signed",
        "redirects to a slow store, with URLs valid for two seconds",
        "the file, redirected anew",
        "mem9-ai/drive9#138",
        Downloads {
            bytes: 24_000_000,
            copies: [1.6, 1.6, 2.6],
            limit: Duration::from_secs(90),
            ..Downloads::of(|it| {
                let now = it.since_start();
                if it.request.path() != "/store" {
                    let location = format!("/store?until={}", (now + SIGNED_FOR).as_millis());
                    return it.redirect("307 Temporary Redirect", &location);
                }
                let until = it.request.number("until").unwrap_or_default();
                if now.as_millis() > until as u128 {
                    return it.reply("403 Forbidden", &[], b"request has expired");
                }
                it.file_slowly(4_000_000)
            })
        },
    ),
    Row::new(
        "redirect-signed-once",
        "redirects to single-use URLs",
        "the file",
        "meta-llama/llama#682",
        Downloads {
            bytes: 12_000_000,
            ..Downloads::of(|it| {
                if it.request.path() != "/store" {
                    let location = format!("/store?ticket={}", it.turn);
                    return it.redirect("302 Found", &location);
                }
                let target = &it.request.target;
                let used = it
                    .state()
                    .log
                    .iter()
                    .filter(|asked| asked.target == *target)
                    .count();
                if used > 1 {
                    return it.reply("403 Forbidden", &[], b"this address was used");
                }
                it.file()
            })
        },
    ),
    Row::new(
        "redirect-mirrors",
        "redirects to varying mirrors with different ETags",
        "the file",
        "videolabs/mirrorbits#85",
        Downloads {
            bytes: 12_000_000,
            copies: [1.6, 1.6, 2.6],
            ..Downloads::of(|it| {
                if it.request.path().starts_with("/files/") {
                    let number = {
                        let mut state = it.state();
                        state.number += 1;
                        state.number % 3
                    };
                    return it.redirect("302 Found", &format!("/mirror{number}/data.bin"));
                }
                let tag = format!("\"{}-5f3c\"", &it.request.path()[7..8]);
                let date = "Wed, 21 Oct 2015 07:28:00 GMT";
                it.file_with(&[("ETag", &tag), ("Last-Modified", date)])
            })
        },
    ),
    Row::new(
        "redirect-to-https",
        "redirects from HTTP to HTTPS",
        "the file",
        "RFC 9110, 15.4.2",
        Downloads {
            ..Downloads::of(|it| match it.request.path() {
                "/files/data.bin" => {
                    let location = it.https() + "/files/secure.bin";
                    it.redirect("301 Moved Permanently", &location)
                }
                _ => it.file(),
            })
        },
    ),
    Row::new(
        "redirect-without-credentials",
        "redirects to a store that rejects its credentials",
        "the file; credentials stay behind",
        "open-policy-agent/opa#6728",
        Downloads {
            headers: &["Authorization: Bearer 5f3c"],
            copies: [1.3, 1.3, 2.3],
            ..Downloads::of(|it| {
                let shown = it.request.header("authorization");
                match (it.request.path(), shown) {
                    ("/files/data.bin", Some("Bearer 5f3c")) => {
                        let location = it.other_origin() + "/store";
                        it.redirect("307 Temporary Redirect", &location)
                    }
                    ("/files/data.bin", _) => it.reply("401 Unauthorized", &[], b""),
                    (_, Some(_)) => it.reply("400 Bad Request", &[], b"only one auth mechanism"),
                    (_, None) => it.file(),
                }
            })
        },
    ),
    Row::new(
        "redirect-fragment",
        "sends a fragment in `Location`",
        "the file; no fragment is sent",
        "RFC 9110, 10.2.2",
        Downloads::of(|it| match it.request.target.as_str() {
            "/files/data.bin" => it.redirect("302 Found", "/store#part"),
            "/store" => it.file(),
            _ => it.reply("404 Not Found", &[], b""),
        }),
    ),
    Row::new(
        "redirect-circle",
        "redirects in a loop",
        "an error",
        "RFC 9110, 15.4",
        Downloads {
            ends: Ends::Failure(&[1, 8]),
            limit: Duration::from_secs(30),
            ..Downloads::of(|it| match it.request.path() {
                "/files/data.bin" => it.redirect("302 Found", "/files/other.bin"),
                _ => it.redirect("302 Found", "/files/data.bin"),
            })
        },
    ),
    Row::new(
        "redirect-late",
        "takes two seconds per redirect",
        "the file, without a redirect per range",
        "opengisch/QFieldCloud#267",
        Downloads {
            bytes: 24_000_000,
            limit: Duration::from_mins(1),
            ..Downloads::of(|it| {
                if it.request.path().starts_with("/files/") {
                    thread::sleep(Duration::from_secs(2));
                    return it.redirect("302 Found", "/store");
                }
                it.file()
            })
        },
    ),
];
