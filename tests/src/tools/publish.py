"""Makes a repository with one package, `sample`, for nginx to serve: `publish.py FORMAT PAYLOAD_FILE FOLDER ORIGIN`.

Paths are laid out as on each format's public server. `*.conf` has the answers that are not files.
"""

import base64
import gzip
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

FORMAT, PAYLOAD, FOLDER, ORIGIN = sys.argv[1], Path(sys.argv[2]).read_bytes(), Path(sys.argv[3]), sys.argv[4]
CDN = "https://cdn.test"
# nginx gives every request another id, so no two clients get the same signed URL.
SIGNATURE = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Expires=3600&X-Amz-Signature=$request_id"
# The date of a file that has just changed names no version.
DATE = 1_700_000_000


def write(path: str, content: bytes | str) -> None:
    file = FOLDER / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    os.utime(file, (DATE, DATE))


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def tar(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def zipped(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return packed.getvalue()


def zstd(content: bytes) -> bytes:
    """A frame of uncompressed blocks (RFC 8878) with a window of 128 KiB. Python's library has no encoder."""
    blocks = [content[at : at + (1 << 17)] for at in range(0, len(content), 1 << 17)]
    start, empty_last_block = b"\x28\xb5\x2f\xfd\x00\x38", b"\x01\x00\x00"
    return start + b"".join((len(block) << 3).to_bytes(3, "little") + block for block in blocks) + empty_last_block


def wheel() -> None:
    files = {
        "sample/payload": PAYLOAD,
        "sample-1.0.dist-info/METADATA": b"Metadata-Version: 2.1\nName: sample\nVersion: 1.0\n",
        "sample-1.0.dist-info/WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    record = "sample-1.0.dist-info/RECORD"
    files[record] = "".join(f"{name},,\n" for name in [*files, record]).encode()
    package = zipped(files)
    digest, name = sha256(package), "sample-1.0-py3-none-any.whl"
    path = f"packages/{digest[:2]}/{digest[2:4]}/{digest[4:]}/{name}"
    write(path, package)
    write("simple/sample/index.html", f'<!DOCTYPE html><a href="{ORIGIN}/{path}#sha256={digest}">{name}</a>')


def npm() -> None:
    about = {"name": "sample", "version": "1.0.0"}
    package = gzip.compress(tar({"package/package.json": json.dumps(about).encode(), "package/payload": PAYLOAD}), 1)
    path = "sample/-/sample-1.0.0.tgz"
    write(path, package)
    integrity = "sha512-" + base64.b64encode(hashlib.sha512(package).digest()).decode()
    version = {**about, "dist": {"tarball": f"{ORIGIN}/{path}", "integrity": integrity}}
    index = {"name": "sample", "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}}
    write("sample.json", json.dumps(index))
    write("npm.conf", "location = /sample { try_files /sample.json =404; }")


def deb() -> None:
    control = "Package: sample\nVersion: 1.0\nArchitecture: all\nMaintainer: Nobody <a@b.test>\nDescription: sample\n"
    with tempfile.TemporaryDirectory() as top:
        for name, content in {"DEBIAN/control": control.encode(), "opt/sample/payload": PAYLOAD}.items():
            Path(top, "tree", name).parent.mkdir(parents=True)
            Path(top, "tree", name).write_bytes(content)
        subprocess.run(["dpkg-deb", "-Znone", "--build", "tree", "sample.deb"], cwd=top, check=True)
        package = Path(top, "sample.deb").read_bytes()
    path = "pool/main/s/sample/sample_1.0_all.deb"
    write(f"debian/{path}", package)
    index = f"{control}Filename: {path}\nSize: {len(package)}\nSHA256: {sha256(package)}\n".encode()
    write("debian/dists/stable/main/binary-all/Packages", index)
    release = "Suite: stable\nDate: Tue, 14 Nov 2023 22:13:20 UTC\nArchitectures: all\nComponents: main\nSHA256:\n"
    write("debian/dists/stable/Release", f"{release} {sha256(index)} {len(index)} main/binary-all/Packages\n")


def conda() -> None:
    about = {"name": "sample", "version": "1.0", "build": "0", "build_number": 0, "depends": [], "subdir": "noarch"}
    about["noarch"] = "generic"
    info = {"info/index.json": json.dumps(about).encode(), "info/files": b"sample/payload\n"}
    parts = {
        "metadata.json": b'{"conda_pkg_format_version": 2}',
        "info-sample-1.0-0.tar.zst": zstd(tar(info)),
        "pkg-sample-1.0-0.tar.zst": zstd(tar({"sample/payload": PAYLOAD})),
    }
    package, name = zipped(parts), "sample-1.0-0.conda"
    write(f"samples/noarch/{name}", package)
    listed = {**about, "size": len(package), "sha256": sha256(package)}
    index = {"info": {"subdir": "noarch"}, "packages.conda": {name: listed}}
    write("samples/noarch/repodata.json", json.dumps(index))


def crate() -> None:
    manifest = b'[package]\nname = "sample"\nversion = "1.0.0"\n'
    files = {"Cargo.toml": manifest, "src/lib.rs": b"", "payload": PAYLOAD}
    package = gzip.compress(tar({f"sample-1.0.0/{name}": content for name, content in files.items()}), 1)
    write("crates/sample/1.0.0/download", package)
    write("index/config.json", json.dumps({"dl": f"{ORIGIN}/crates"}))
    listed = {"name": "sample", "vers": "1.0.0", "deps": [], "features": {}, "cksum": sha256(package)}
    write("index/sa/mp/sample", json.dumps(listed))


def module() -> None:
    """A module of Go. Its public server redirects to a signed URL for a large one."""
    name, manifest = "packages.test/sample", b"module packages.test/sample\n"
    write(f"{name}/@v/v1.0.0.info", '{"Version": "v1.0.0"}')
    write(f"{name}/@v/v1.0.0.mod", manifest)
    write("stored", zipped({f"{name}@v1.0.0/go.mod": manifest, f"{name}@v1.0.0/payload": PAYLOAD}))
    write("go.conf", f"location = /{name}/@v/v1.0.0.zip {{ return 302 {CDN}/stored?{SIGNATURE}; }}")


def jar() -> None:
    """Maven 3.8 adds the second artifact to every extension."""
    artifacts = [("test", "sample", "1", PAYLOAD), ("org.codehaus.plexus", "plexus-utils", "1.1", b"")]
    for group, name, version, payload in artifacts:
        about = f"<groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version>"
        pom = f"<project><modelVersion>4.0.0</modelVersion>{about}</project>".encode()
        for ending, content in {"pom": pom, "jar": zipped({"payload": payload})}.items():
            path = f"maven2/{group.replace('.', '/')}/{name}/{version}/{name}-{version}.{ending}"
            write(path, content)
            write(f"{path}.sha1", hashlib.sha1(content).hexdigest())


def rpm() -> None:
    about = "Name: sample\nVersion: 1\nRelease: 1\nSummary: sample\nLicense: none\nBuildArch: noarch\n%description\n"
    with tempfile.TemporaryDirectory() as top:
        Path(top, "spec").write_text(f"{about}%install\ncp {sys.argv[2]} %buildroot/payload\n%files\n/payload\n")
        subprocess.run(["rpmbuild", "-D", f"_topdir {top}", "-bb", "spec"], cwd=top, check=True)
        write("rpm/sample-1-1.noarch.rpm", Path(top, "RPMS/noarch/sample-1-1.noarch.rpm").read_bytes())
    subprocess.run(["createrepo_c", FOLDER / "rpm"], check=True)


def git_lfs() -> None:
    """A repository for git's dumb protocol, whose object is at a signed URL."""
    digest, repository = sha256(PAYLOAD), FOLDER / "sample.git"
    files = {
        ".gitattributes": "payload filter=lfs -text\n",
        "payload": f"version https://git-lfs.github.com/spec/v1\noid sha256:{digest}\nsize {len(PAYLOAD)}\n",
    }
    commit = f"commit refs/heads/main\ncommitter Nobody <a@b.test> {DATE} +0000\ndata 0\n"
    commit += "".join(f"M 644 inline {name}\ndata {len(text)}\n{text}" for name, text in files.items())
    subprocess.run(["git", "init", "--bare", "--initial-branch=main", repository], check=True)
    subprocess.run(["git", "-C", repository, "fast-import"], input=commit.encode(), check=True)
    subprocess.run(["git", "-C", repository, "update-server-info"], check=True)
    path = f"alambic/media/1/{digest[:2]}/{digest[2:4]}/{digest}"
    write(path, PAYLOAD)
    actions = {"download": {"href": f"{CDN}/{path}?{SIGNATURE}"}}
    batch = json.dumps({"objects": [{"oid": digest, "size": len(PAYLOAD), "actions": actions}]})
    answer = f"default_type application/vnd.git-lfs+json; return 200 '{batch}';"
    write("lfs.conf", f"location = /sample.git/info/lfs/objects/batch {{ {answer} }}")


def ollama() -> None:
    """A registry that redirects a GET of a blob to a signed URL, as ollama requires."""

    def blob(media_type: str, content: bytes) -> dict[str, object]:
        write(f"blobs/{sha256(content)}", content)
        return {"mediaType": media_type, "digest": f"sha256:{sha256(content)}", "size": len(content)}

    media_type = "application/vnd.docker.distribution.manifest.v2+json"
    config = blob("application/vnd.docker.container.image.v1+json", b'{"model_format": "gguf"}')
    layers = [blob("application/vnd.ollama.image.model", PAYLOAD)]
    manifest = {"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers}
    write("v2/library/sample/manifests/latest", json.dumps(manifest))
    locations = f"""add_header Docker-Distribution-API-Version registry/2.0;
        location = /v2/ {{ return 200 '{{}}'; }}
        location /v2/library/sample/manifests/ {{ default_type {media_type}; }}
        location ~ ^/v2/library/sample/blobs/sha256:(?<digest>.+)$ {{
            if ($request_method = GET) {{ return 307 {CDN}/blobs/$digest?{SIGNATURE}; }}
            try_files /blobs/$digest =404;
        }}"""
    write("ollama.conf", locations)


MAKERS = [wheel, npm, deb, conda, crate, module, jar, rpm, git_lfs, ollama]
{make.__name__.replace("_", "-"): make for make in MAKERS}[FORMAT]()
