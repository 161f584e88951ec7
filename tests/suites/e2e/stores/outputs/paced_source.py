"""A hub and an S3 store whose files follow from a seed. It counts their bytes, and can stop in the middle."""

import functools
import hashlib
import json
import multiprocessing
import random
import re
import socket
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

PORT = 19000
ENDPOINT = f"http://127.0.0.1:{PORT}"
CHUNK = 128 * 1024
LFS_BYTES = 100_000
NAMES = ["config.json", "model-1.bin", "model-2.bin", "empty", "sub/vocab.txt", "sub/more.bin", "twin.bin"]
# The version of all files, the bytes sent so far, those of complete responses, and when all responses wait.
VERSION, SENT, COMPLETE, GATE = (multiprocessing.Value("q") for _ in range(4))


@functools.lru_cache(maxsize=8)
def files_of(seed: int, version: int) -> dict[str, bytes]:
    """Version 1 is the wanted one. Version 0 shares some of its files, lacks some, and has one more."""
    dice = random.Random(f"files {seed}")
    lengths = {"bin": [200_000, 1_100_000, 1_500_000], "json": [40], "txt": [3000, 90_000], "empty": [0]}
    names = NAMES[:2] + dice.sample(NAMES[2:], dice.randrange(4))
    files = {name: dice.randbytes(dice.choice(lengths[name.split(".")[-1]])) for name in names}
    if "twin.bin" in files:
        files["twin.bin"] = files["model-1.bin"]
    if version == 0:
        for name, content in list(files.items()):
            change = dice.choice(["none", "bytes", "length", "new"])
            if change == "new":
                del files[name]
            elif change != "none":
                files[name] = dice.randbytes(len(content) if change == "bytes" else len(content) // 2 + 1)
        files["dropped.bin"] = dice.randbytes(5000)
    return files


def commit_of(seed: int, version: int) -> str:
    return hashlib.sha1(f"{seed} {version}".encode()).hexdigest()


@functools.lru_cache(maxsize=64)
def digest(kind: str, content: bytes) -> str:
    if kind == "git":
        return hashlib.sha1(b"blob %d\0" % len(content) + content).hexdigest()
    return hashlib.new(kind, content).hexdigest()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        # Otherwise a response that nobody reads fits into the kernel's buffers, and seems complete.
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, CHUNK)
        try:
            super().handle()
        except OSError:
            pass

    def begin(self, status: int, length: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(length)}).items():
            self.send_header(name, value)
        self.end_headers()

    def text(self, kind: str, text: str) -> None:
        self.begin(200, len(text), {"Content-Type": f"application/{kind}"})
        self.wfile.write(text.encode() if self.command == "GET" else b"")

    def file(self, content: bytes, tag: str, headers: dict[str, str]) -> None:
        date = f"Mon, 01 Jun 2020 00:00:0{VERSION.value} GMT"
        headers |= {"ETag": f'"{tag}"', "Accept-Ranges": "bytes", "Last-Modified": date}
        if self.headers["If-None-Match"] == headers["ETag"]:
            return self.begin(304, 0, headers)
        asked = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers["Range"] or "") if content else None
        if asked:
            first, end = int(asked[1]), min(int(asked[2] or len(content)) + 1, len(content))
            headers["Content-Range"] = f"bytes {first}-{end - 1}/{len(content)}"
            content = content[first:end]
        self.begin(206 if asked else 200, len(content), headers)
        for at in range(0, len(content) if self.command == "GET" else 0, CHUNK):
            while 0 < GATE.value <= SENT.value:
                time.sleep(0.005)
            with SENT.get_lock():
                SENT.value += len(content[at : at + CHUNK])
                COMPLETE.value += len(content) * (at + CHUNK >= len(content))
            self.wfile.write(content[at : at + CHUNK])
            time.sleep(0.004)

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        path, query = unquote(url.path), {name: it[0] for name, it in parse_qs(url.query).items()}
        if found := re.fullmatch(r"/bucket-(\d+)/?(.*)", path):
            return self.store(files_of(int(found[1]), VERSION.value), found[2], query)
        if found := re.fullmatch(r"(?:/api/models)?/team/m(\d+)(?:/(\w+)/[^/]+/?(.*))?", path):
            return self.hub(int(found[1]), found[2], found[3])
        self.begin(404, 0, {})

    do_HEAD = do_GET

    def store(self, files: dict[str, bytes], key: str, query: dict[str, str]) -> None:
        if key:
            return self.file(files[key], digest("md5", files[key]), {}) if key in files else self.begin(404, 0, {})
        rows = [
            f"<Contents><Key>{name}</Key><Size>{len(content)}</Size><ETag>&quot;{digest('md5', content)}&quot;</ETag>"
            f"<LastModified>2020-06-01T00:00:0{VERSION.value}.000Z</LastModified></Contents>"
            for name, content in sorted(files.items())
            if name.startswith(query.get("prefix", ""))
        ]
        self.text("xml", f"<ListBucketResult><IsTruncated>false</IsTruncated>{''.join(rows)}</ListBucketResult>")

    def hub(self, seed: int, verb: str | None, name: str) -> None:
        files, commit = files_of(seed, VERSION.value), commit_of(seed, VERSION.value)
        if verb == "tree":
            rows = [
                {"type": "file", "path": path, "size": len(it), "oid": digest("git", it)}
                | ({"lfs": {"oid": digest("sha256", it), "size": len(it), "pointerSize": 130}} if is_large(it) else {})
                for path, it in sorted(files.items())
            ]
            return self.text("json", json.dumps(rows))
        if verb not in ("resolve", "cdn"):
            about = {"id": f"team/m{seed}", "sha": commit, "siblings": [{"rfilename": it} for it in files]}
            return self.text("json", json.dumps(about))
        headers = {"X-Repo-Commit": commit}
        if name not in files:
            return self.begin(404, 0, headers | {"X-Error-Code": "EntryNotFound"})
        tag = digest("sha256" if is_large(files[name]) else "git", files[name])
        if verb == "cdn" or not is_large(files[name]):
            return self.file(files[name], tag, headers)
        headers["Location"] = f"http://127.0.0.2:{PORT}/team/m{seed}/cdn/{commit}/{name}"
        self.begin(302, 0, headers | {"X-Linked-Etag": f'"{tag}"', "X-Linked-Size": str(len(files[name]))})


def is_large(content: bytes) -> bool:
    return len(content) >= LFS_BYTES


def start() -> None:
    """Serves in a process of its own, so that this one can fork."""
    ThreadingHTTPServer.request_queue_size = 256
    server = ThreadingHTTPServer(("0.0.0.0", PORT), Handler)
    multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
