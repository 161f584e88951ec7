//! Registries, accessed through the proxy.

use std::time::Duration;

use dfnode_tests::servers::scripted::{Exchange, Source};

use crate::client::curl;
use crate::cluster::{Cluster, Node};
use crate::row::{Downloads, Row};
use crate::special::{expect, told};
use crate::ways::content;

/// A blob of the row's content.
const BLOB: &str = "/v2/library/app/blobs/sha256:{digest}";
/// The copy limits when hosts share a layer.
const SHARED: [f64; 3] = [1.3, 1.3, 1.5];
/// Long enough for each download of the special rows.
const LIMIT: Duration = Duration::from_mins(1);

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    Row::new(
        "registry",
        "is an ordinary registry",
        "the layer, shared",
        "opencontainers/distribution-spec, spec.md",
        Downloads {
            target: BLOB,
            copies: SHARED,
            ..Downloads::of(blob)
        },
    ),
    Row::new(
        "registry-docker-29",
        "gets docker 29's `baggage` header",
        "the layer, shared",
        "moby/moby, api/server/server.go",
        Downloads {
            target: BLOB,
            headers: &["baggage: trigger=api", "User-Agent: docker/29.0.0 go/1.25"],
            copies: SHARED,
            ..Downloads::of(blob)
        },
    ),
    Row::new(
        "registry-mirror",
        "is a mirror, asked with `?ns=docker.io`",
        "the layer, shared",
        "containerd/containerd, docs/hosts.md",
        Downloads {
            target: "/v2/library/app/blobs/sha256:{digest}?ns=docker.io",
            copies: SHARED,
            ..Downloads::of(blob)
        },
    ),
    Row::new(
        "registry-few-requests",
        "redirects layers, and answers 429 after four requests",
        "the layer, in one request",
        "goharbor/harbor#19199",
        Downloads {
            bytes: 40_000_000,
            target: BLOB,
            copies: SHARED,
            limit: Duration::from_secs(50),
            ..Downloads::of(|it| {
                if it.request.path().starts_with("/store") {
                    return it.file();
                }
                if !it.request.path().contains("/blobs/") {
                    return blob(it);
                }
                let mut asked = it.of_this_host();
                asked.retain(|asked| asked.target.contains("/blobs/"));
                if asked.len() > 4 {
                    return it.reply("429 Too Many Requests", &[("Retry-After", "60")], b"");
                }
                let location = format!("{}/store?sig={}", it.other_origin(), it.turn);
                it.redirect("307 Temporary Redirect", &location)
            })
        },
    ),
    Row::new(
        "registry-short-token",
        "has tokens that expire during the response",
        "the layer",
        "distribution/distribution, docs/spec/auth/token.md",
        Downloads {
            bytes: 24_000_000,
            target: BLOB,
            headers: &["Authorization: Bearer 5f3c"],
            copies: [1.6, 3.6, 2.6],
            limit: Duration::from_secs(90),
            ..Downloads::of(|it| {
                if !it.request.path().contains("/blobs/") {
                    return blob(it);
                }
                if it.since_first() > Duration::from_secs(3) {
                    let challenge = "Bearer realm=\"http://127.0.0.1:9/token\",service=\"r\"";
                    let headers = [("WWW-Authenticate", challenge)];
                    return it.reply("401 Unauthorized", &headers, b"");
                }
                it.file_slowly(1_500_000)
            })
        },
    ),
    Row::special(
        "registry-foreign-manifest",
        "accepts a manifest that names another's private layer",
        "nothing that the registry refuses",
        "opencontainers/distribution-spec, spec.md",
        foreign_manifest,
    ),
    Row::special(
        "registry-part-of-big",
        "serves a lazy snapshotter from a layer twice the cache's size",
        "each range within 2 s or ten times curl's time",
        "containerd/stargz-snapshotter#81",
        part_of_big,
    ),
];

/// Answers as a registry does: blobs, and the API version at `/v2/`.
fn blob(it: &mut Exchange<'_>) -> std::io::Result<()> {
    if it.request.path().contains("/blobs/") {
        return it.file();
    }
    let version = [("Docker-Distribution-Api-Version", "registry/2.0")];
    it.reply("200 OK", &version, b"{}")
}

fn foreign_manifest(cluster: &Cluster) -> Result<String, String> {
    const OWNER: &str = "Authorization: Basic b3duZXI6aXM=";
    let layer = content("registry-foreign-manifest", 0, 3_000_000);
    let source = Source::start(
        |it| {
            let (path, digest) = (it.request.path().to_owned(), it.digest());
            let shown = it.request.header("authorization");
            if path == format!("/v2/private/app/blobs/sha256:{digest}")
                && shown == Some("Basic b3duZXI6aXM=")
            {
                return it.file();
            }
            if path.starts_with("/v2/stranger/x/manifests/") {
                let kind = "application/vnd.oci.image.manifest.v1+json";
                let size = it.content().len();
                let body = format!(
                    "{{\"schemaVersion\":2,\"mediaType\":\"{kind}\",\"config\":{{\"mediaType\":\
                     \"application/vnd.oci.image.config.v1+json\",\"digest\":\"sha256:{digest}\",\
                     \"size\":{size}}},\"layers\":[]}}"
                );
                return it.reply("200 OK", &[("Content-Type", kind)], body.as_bytes());
            }
            if path == "/v2/" {
                return blob(it);
            }
            it.reply(
                "404 Not Found",
                &[],
                b"{\"errors\":[{\"code\":\"BLOB_UNKNOWN\"}]}",
            )
        },
        vec![layer.clone().into()],
        None,
    );
    let node = cluster.node(0);
    let ask = |path: &str, arguments: &[&str]| {
        let url = source.http() + path;
        curl(cluster, Some(node), &url, arguments, LIMIT)
    };
    let digest = source.digest();
    let owner = ask(
        &format!("/v2/private/app/blobs/sha256:{digest}"),
        &["-H", OWNER],
    );
    expect(owner.bytes.as_ref() == Some(&layer), "the owner", &owner)?;
    let manifest = ask("/v2/stranger/x/manifests/latest", &[]);
    expect(
        manifest.code == Some(0),
        "the stranger's manifest",
        &manifest,
    )?;
    let stranger = ask(&format!("/v2/stranger/x/blobs/sha256:{digest}"), &[]);
    let has_none = stranger.code != Some(0) && stranger.bytes.is_none_or(|bytes| bytes.is_empty());
    has_none
        .then(|| "refused to the stranger".to_owned())
        .ok_or_else(|| "the stranger got the private layer".to_owned())
}

fn part_of_big(cluster: &Cluster) -> Result<String, String> {
    const BYTES: usize = 2_000_000_000;
    let source = Source::start(
        |it| {
            let range = it.request.range(BYTES).unwrap_or(0..BYTES);
            let told = format!("bytes {}-{}/{BYTES}", range.start, range.end - 1);
            let length = range.len().to_string();
            let headers = [
                ("ETag", "\"big\""),
                ("Content-Range", &told),
                ("Content-Length", &length),
            ];
            it.head("206 Partial Content", &headers)?;
            let slice = vec![0; 1 << 20];
            let mut left = range.len();
            while left > 0 {
                let next = left.min(slice.len());
                it.body(&slice[..next])?;
                left -= next;
            }
            Ok(())
        },
        vec![Vec::new().into()],
        None,
    );
    let node = Node::start(cluster, "small-cache", None, &["--cache-size", "1G"]);
    let url = source.http() + "/files/layer";
    let mut slowest = Duration::ZERO;
    for first in [1_000_000_000, 1_000_010_000, 5_000] {
        let range = format!("{first}-{}", first + 999);
        let got = curl(cluster, Some(&node), &url, &["-r", &range], LIMIT);
        expect(got.bytes.as_deref() == Some(&[0; 1000]), &range, &got)?;
        slowest = slowest.max(got.took);
    }
    let alone = curl(cluster, None, &url, &["-r", "0-999"], LIMIT);
    let most = Duration::from_secs(2).max(alone.took * 10);
    told(
        slowest < most,
        format!("the slowest part took {slowest:.1?}"),
    )
}
