"""A stand-in for Hugging Face's hub and its CDN, whose behaviour each repository chooses."""

import hashlib
import json
import re
import threading
from collections import Counter
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, quote, unquote

TOKEN = "right-token"
ROUTE = re.compile(r"(/api(?:/resolve-cache)?)?(?:/models|/datasets|/spaces)?/(team|former)/([^/]+)/?(.*)")


class Blob:
    """A file, which is `pattern` so many `times`."""

    def __init__(self, pattern: bytes, is_large: bool, git: str = "sha1", times: int = 1):
        self.pattern, self.is_large, self.size = pattern, is_large, len(pattern) * times
        digest = hashlib.sha256()
        for _ in range(times):
            digest.update(pattern)
        self.sha256 = digest.hexdigest()
        pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{self.sha256}\nsize {self.size}\n"
        kept = pointer.encode() if is_large else pattern
        self.oid = hashlib.new(git, b"blob %d\0" % len(kept) + kept).hexdigest()


@dataclass
class Repository:
    files: dict[str, Blob]
    commit: str = "c" * 40
    revision: str = "main"
    # public, gated or private.
    access: str = "public"
    page: int = 1000
    # What a redirect to the CDN is valid for: any request, one range, one method, or once.
    signs: str = "any"
    has_resolve_cache: bool = False
    # The statuses of the next requests to `api`, `resolve` and `cdn`. With 0 a request works, and with 1 it breaks off.
    faults: dict[str, list[int]] = field(default_factory=dict)
    window: int = 0
    # What the hub calls itself, if not by its address.
    own_url: str = ""
    requests: Counter[str] = field(default_factory=Counter)
    links: list[tuple[Blob, object]] = field(default_factory=list)
    uploads: list[str] = field(default_factory=list)


REPOSITORIES: dict[str, Repository] = {}
LOCK = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        try:
            super().handle()
        except ConnectionError:
            pass

    def reply(self, status, headers, body=b""):
        lines = [f"{name}: {value}\r\n" for name, value in ({"Content-Length": len(body)} | headers).items()]
        head = f"HTTP/1.1 {status} X\r\n{''.join(lines)}\r\n".encode()
        self.wfile.write(head if self.command == "HEAD" else head + body)

    def reply_json(self, value, headers=None, status=200):
        self.reply(status, {"Content-Type": "application/json"} | (headers or {}), json.dumps(value).encode())

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        if path == "/api/repos/create":
            asked = json.loads(body)
            url = self.url_of(asked["name"], asked.get("type") or "model")
            return self.reply_json({"url": url}, status=409 if len(REPOSITORIES[asked["name"]].files) % 2 else 200)
        route = ROUTE.fullmatch(path)
        if not route:
            return self.reply(404, {})
        api, owner, name, rest = route.groups()
        if api == "/api/resolve-cache":
            rest = "resolve/" + rest
        verb, revision, below = [unquote(it) for it in (rest.split("/", 2) + ["", ""])[:3]]
        repository = REPOSITORIES.get(name)
        if self.fails(repository, "api" if api == "/api" else verb):
            return
        assert repository
        if verb == "cdn":
            return self.cdn(repository, int(revision))
        if owner == "former":
            return self.reply(307, {"Location": self.path.replace("/former/", "/team/", 1)})
        if (revision or "main") not in (repository.revision, repository.commit):
            return self.reply(404, {"X-Error-Code": "RevisionNotFound"})
        if verb == "resolve":
            return self.resolve(repository, name, below, bool(api))
        if verb == "tree":
            return self.tree(repository, below, int(parse_qs(query).get("cursor", ["0"])[0]))
        if verb in ("preupload", "commit"):
            return self.upload(repository, verb, body, self.url_of(name, path.split("/")[2][:-1]))
        siblings = [{"rfilename": it} for it in repository.files]
        self.reply_json({"id": f"team/{name}", "sha": repository.commit, "siblings": siblings})

    do_HEAD = do_POST = do_GET

    def url_of(self, name, kind):
        return f"{REPOSITORIES[name].own_url or HUB}/{'' if kind == 'model' else kind + 's/'}team/{name}"

    def fails(self, repository, part):
        """Answers with a refusal or a fault, if one is due."""
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        with LOCK:
            self.fault = (repository.faults.get(part) or [0]).pop(0) if repository else 0
            if repository:
                repository.requests[part] += 1
        if self.fault > 1:
            limit = {"RateLimit": f'"{part}";r=0;t={repository.window}'}
            self.reply(self.fault, limit if self.fault == 429 else {})
        elif repository and part == "cdn":
            return False
        elif token == "invalid":
            self.reply(401, {"X-Error-Message": "Invalid credentials in Authorization header"})
        elif not repository or repository.access == "private" and token != TOKEN:
            self.reply(404 if token else 401, {"X-Error-Code": "RepoNotFound"} if token else {})
        elif repository.access == "gated" and token != TOKEN and part == "resolve":
            self.reply(403 if token else 401, {"X-Error-Code": "GatedRepo"})
        else:
            return False
        return True

    def tree(self, repository, folder, first):
        items = []
        for path, blob in sorted(repository.files.items()):
            item = {"type": "file", "path": path, "size": blob.size, "oid": blob.oid}
            if blob.is_large:
                item["lfs"] = {"oid": blob.sha256, "size": blob.size, "pointerSize": 130}
            if not folder or path.startswith(folder + "/"):
                items.append(item)
        if not items:
            return self.reply(404, {"X-Error-Code": "EntryNotFound"})
        end = first + repository.page
        link = f'<{HUB}{self.path.partition("?")[0]}?recursive=true&cursor={end}>; rel="next"'
        self.reply_json(items[first:end], {"Link": link} if end < len(items) else {})

    def signed(self, repository):
        return {"range": self.headers["Range"], "method": self.command}.get(repository.signs)

    def resolve(self, repository, name, path, is_cache):
        blob, about = repository.files.get(path), {"X-Repo-Commit": repository.commit}
        if not blob:
            self.reply(404, about | {"X-Error-Code": "EntryNotFound"})
        elif blob.is_large:
            with LOCK:
                about["Location"] = f"{CDN}/team/{name}/cdn/{len(repository.links)}"
                repository.links.append((blob, self.signed(repository)))
            self.reply(302, about | {"X-Linked-Etag": f'"{blob.sha256}"', "X-Linked-Size": blob.size})
        elif repository.has_resolve_cache and not is_cache:
            about["Location"] = f"/api/resolve-cache/models/team/{name}/{repository.commit}/{quote(path)}"
            self.reply(307, about | {"X-Linked-Etag": f'"{blob.oid}"'})
        else:
            self.content(blob, about | {"ETag": f'"{blob.oid}"'})

    def cdn(self, repository, link):
        blob, signed = repository.links[link]
        if "Authorization" in self.headers:
            repository.requests["leaked tokens"] += 1
        if signed not in (None, self.signed(repository)):
            repository.requests["refused by the CDN"] += 1
            return self.reply(403, {})
        if repository.signs == "once":
            repository.links[link] = blob, "used"
        self.content(blob, {"ETag": '"cdn"'})

    def content(self, blob, about):
        at, end = 0, blob.size
        if asked := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
            at, end = int(asked[1]), min(end, int(asked[2] or end) + 1)
            if at >= end:
                return self.reply(416, {"Content-Range": f"bytes */{blob.size}"})
            about["Content-Range"] = f"bytes {at}-{end - 1}/{blob.size}"
        self.reply(206 if asked else 200, about | {"Content-Length": end - at, "Accept-Ranges": "bytes"})
        if self.fault == 1:
            end, self.close_connection = (at + end) // 2, True
        while at < end and self.command != "HEAD":
            at += self.wfile.write(memoryview(blob.pattern)[at % len(blob.pattern) :][: end - at])

    def upload(self, repository, verb, body, url):
        if verb == "commit":
            repository.uploads += [json.loads(line)["value"].get("path") for line in body.splitlines()[1:]]
            return self.reply_json({"commitUrl": f"{url}/commit/{'a' * 40}", "commitOid": "a" * 40})
        files = [it | {"uploadMode": "regular", "shouldIgnore": False} for it in json.loads(body)["files"]]
        for file in files:
            file["oid"] = Blob(b"result", False).oid if file["path"] == "unchanged" else None
        self.reply_json({"files": files})


def serve(address: str) -> str:
    ThreadingHTTPServer.request_queue_size = 256
    server = ThreadingHTTPServer((address, 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{address}:{server.server_port}"


HUB, CDN = serve("127.0.0.2"), serve("127.0.0.3")
