"""Pushes an image of fixed random bytes to the registry: `push.py NAME:TAG SIZE…`, with one layer for each size."""

import gzip
import hashlib
import io
import json
import platform
import random
import sys
import tarfile
from urllib.request import Request, urlopen

NAME, _, TAG = sys.argv[1].partition(":")
REPOSITORY = f"http://127.0.0.1:5000/v2/{NAME}"
MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def send(method: str, url: str, body: bytes, media_type: str = "application/octet-stream") -> str:
    with urlopen(Request(url, body, {"Content-Type": media_type}, method=method)) as response:
        return response.headers["Location"]


def push(media_type: str, content: bytes) -> dict[str, object]:
    upload = send("POST", f"{REPOSITORY}/blobs/uploads/", b"")
    send("PUT", f"{upload}&digest={digest(content)}", content)
    return {"mediaType": f"application/vnd.docker.{media_type}", "size": len(content), "digest": digest(content)}


def layer(place: int, size: str) -> bytes:
    entry, packed = tarfile.TarInfo(f"noise-{place}"), io.BytesIO()
    entry.size = int(size.rstrip("KM")) << {"K": 10, "M": 20}.get(size[-1], 0)
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(entry, io.BytesIO(random.Random(f"{place} {size}").randbytes(entry.size)))
    return packed.getvalue()


layers = [layer(place, size) for place, size in enumerate(sys.argv[2:])]
root = {"type": "layers", "diff_ids": [digest(tar) for tar in layers]}
config = {"architecture": ARCHITECTURE, "os": "linux", "config": {"Cmd": ["/noise"]}, "rootfs": root}
manifest = {
    "schemaVersion": 2,
    "mediaType": MANIFEST,
    "config": push("container.image.v1+json", json.dumps(config).encode()),
    "layers": [push("image.rootfs.diff.tar.gzip", gzip.compress(tar, 0, mtime=0)) for tar in layers],
}
send("PUT", f"{REPOSITORY}/manifests/{TAG or 'latest'}", json.dumps(manifest).encode(), MANIFEST)
