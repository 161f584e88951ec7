//! What the web server, the registry, its token server, the hub and their CDN answer.

use std::fmt::{Display, Write as _};
use std::ops::Range;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::content::{Blob, MANIFEST_TYPE, Version};
use crate::story::Stage;
use crate::world::World;

const CHALLENGE: &str = r#"Bearer realm="https://auth.registry.test/token",service="test",scope="repository:team/app:pull""#;

/// The head of a request.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a>(pub(crate) &'a str);

impl<'a> Request<'a> {
    pub(crate) fn method(self) -> &'a str {
        self.0.split(' ').next().unwrap()
    }

    pub(crate) fn path(self) -> &'a str {
        self.0.split([' ', '?']).nth(1).unwrap()
    }

    pub(crate) fn header(self, name: &str) -> Option<&'a str> {
        let mut headers = self.0.lines().filter_map(|line| line.split_once(": "));
        Some(headers.find(|it| it.0.eq_ignore_ascii_case(name))?.1)
    }
}

#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: String,
    pub(crate) whole: Bytes,
    /// The part of `whole` that is the body.
    pub(crate) range: Range<usize>,
    /// The stages that may delay the head.
    pub(crate) stages: Vec<Stage>,
}

impl Reply {
    pub(crate) fn head(&self) -> String {
        let (status, headers, length) = (self.status, &self.headers, self.range.len());
        format!("HTTP/1.1 {status} \r\n{headers}content-length: {length}\r\n\r\n")
    }

    pub(crate) fn new(status: u16, whole: Bytes) -> Self {
        Self {
            status,
            range: 0..whole.len(),
            whole,
            ..Self::default()
        }
    }

    fn json(status: u16, value: &Value) -> Self {
        Self::new(status, value.to_string().into()).with("content-type", "application/json")
    }

    fn with(mut self, name: &str, value: impl Display) -> Self {
        write!(self.headers, "{name}: {value}\r\n").unwrap();
        self
    }

    fn after(mut self, stage: Stage) -> Self {
        self.stages.push(stage);
        self
    }
}

/// The reply of a server whose names stand for `latest`.
pub(crate) fn answer(world: &World, latest: &Version, request: Request<'_>) -> Reply {
    let path = request.path();
    let named = world.versions.iter().find(|version| {
        let names = [
            version.commit(),
            &version.large.sha256,
            &version.config.sha256,
        ];
        names.iter().any(|name| path.contains(name))
    });
    let version = named.unwrap_or(latest);
    let reply = match request.header("host").unwrap() {
        _ if path == "/" => return Reply::new(200, Bytes::new()),
        "auth.registry.test" => return token(world),
        "registry.test" => registry(world, version, request)
            .with("docker-distribution-api-version", "registry/2.0"),
        "hub.test" => hub(world, version, request),
        _ => file(&version.large, request).after(Stage::ContentHead),
    };
    if named.is_none() && reply.status < 400 && path != "/v2/" {
        return reply.after(Stage::VersionHead);
    }
    reply
}

fn token(world: &World) -> Reply {
    let (story, tokens) = (&world.story, &mut world.state.lock().tokens);
    let life = story.token_life.unwrap_or_default().as_secs();
    let token = json!({"token": tokens.len().to_string(), "expires_in": life});
    tokens.push(Instant::now() + story.delay(Stage::Head) + story.delay(Stage::Token));
    Reply::json(200, &token).after(Stage::Token)
}

fn registry(world: &World, version: &Version, request: Request<'_>) -> Reply {
    if let Some(life) = world.story.token_life {
        let token = request
            .header("authorization")
            .and_then(|it| it.strip_prefix("Bearer ")?.parse::<usize>().ok());
        if token.is_none_or(|it| world.state.lock().tokens[it].elapsed() > life) {
            let error = json!({"errors": [{"code": "UNAUTHORIZED"}]});
            return Reply::json(401, &error).with("www-authenticate", CHALLENGE);
        }
    }
    let small = |blob| file(blob, request).with("docker-content-digest", Blob::digest(blob));
    match request.path() {
        "/v2/" => Reply::json(200, &json!({})),
        path if path.contains("/manifests/") => {
            small(&version.manifest).with("content-type", MANIFEST_TYPE)
        }
        path if path.ends_with(&version.config.sha256) => small(&version.config),
        _ => large(world, version, request).with("docker-content-digest", version.large.digest()),
    }
}

fn hub(world: &World, version: &Version, request: Request<'_>) -> Reply {
    let (path, commit) = (request.path(), version.commit());
    let (oid, size) = (&version.large.sha256, version.large.bytes.len());
    if path.contains("/resolve/") {
        large(world, version, request)
            .with("x-repo-commit", commit)
            .with("x-linked-etag", format!("\"{oid}\""))
            .with("x-linked-size", size)
    } else if path.contains("/tree/") {
        let lfs = json!({"oid": oid, "size": size, "pointerSize": 130});
        let entry =
            json!({"type": "file", "path": "weights", "size": size, "oid": commit, "lfs": lfs});
        Reply::json(200, &json!([entry]))
    } else {
        let about =
            json!({"id": "team/app", "sha": commit, "siblings": [{"rfilename": "weights"}]});
        Reply::json(200, &about)
    }
}

fn large(world: &World, version: &Version, request: Request<'_>) -> Reply {
    if world.story.has_cdn {
        let location = format!("https://cdn.test/{}", version.large.sha256);
        return Reply::new(302, Bytes::new()).with("location", location);
    }
    file(&version.large, request).after(Stage::ContentHead)
}

fn file(blob: &Blob, request: Request<'_>) -> Reply {
    let (tag, length) = (format!("\"{}\"", blob.sha256), blob.bytes.len());
    if request.header("if-none-match") == Some(&tag) {
        return Reply::new(304, Bytes::new()).with("etag", tag);
    }
    let mut reply = Reply::new(200, blob.bytes.clone())
        .with("etag", &tag)
        .with("accept-ranges", "bytes");
    if let Some(range) = request.header("range")
        && request.header("if-range").is_none_or(|it| it == tag)
    {
        let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
        let first = first.parse().unwrap();
        let end = last
            .parse()
            .map_or(length, |last: usize| length.min(last + 1));
        if first >= end {
            return Reply::new(416, Bytes::new())
                .with("content-range", format!("bytes */{length}"));
        }
        reply.status = 206;
        reply.range = first..end;
        return reply.with(
            "content-range",
            format!("bytes {first}-{}/{length}", end - 1),
        );
    }
    reply
}
