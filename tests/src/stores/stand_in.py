"""Stands in for the servers that cannot run in a test: OSS, COS, OBS, GCS, the two hubs, and the services of roles.

    stand_in.py KIND [SECONDS_TO_THE_FIRST_BYTE BYTES_PER_SECOND]

It listens on ports 9000 and 9001, takes objects by `PUT /upload/KEY`, and prints one line for each request. The bucket
is `bucket`, and every repository has the same files. After `PUT /fail/STATUS` every request gets that status.
Between `PUT /crawl/true` and `PUT /crawl/false`, each response has 20 kB a second. `PUT /rate/BYTES` sets the usual
rate. A store also redirects `/v2/app/blobs/DIGEST` to the object with that digest, as a registry does.

On Hugging Face a repository whose name begins with `gated` lists for anybody and gives files but `README.md` only for
the token; `private` answers only the token; `liar` lists true digests and sends zeros. One with `xet` in its name
offers Xet, but does not serve it. On ModelScope the files of all but `public` need the token.
A commit is the number of uploads, or with the variable `HASHED_COMMITS` a hash of it, which looks like a real one.
"""

import base64
import hashlib
import hmac
import json
import os
import sys
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self
from urllib.parse import parse_qsl, quote, unquote, urlsplit

KIND = sys.argv[1]
DELAY, RATE = map(float, sys.argv[2:] or (0, 0))
KEY_ID, SECRET = "dfnodetest", "dfnodesecret1234"
TOKEN_WITHOUT_RIGHTS = "no-rights-secret"
PAGE = 1000
# A hub keeps files from this length on in LFS.
LARGE = 1_000_000
# A role's token works for this many requests, each of which gets at most a MiB. The next waits until it has expired.
TOKEN_USES = 24
TOKEN_SECONDS = 2


@dataclass(frozen=True)
class Blob:
    body: bytes
    md5: str
    sha256: str
    git: str

    @classmethod
    def of(cls, body: bytes) -> Self:
        git = hashlib.sha1(b"blob %d\0" % len(body) + body)
        return cls(body, hashlib.md5(body).hexdigest(), hashlib.sha256(body).hexdigest(), git.hexdigest())

    def digest(self) -> str:
        return self.sha256 if len(self.body) >= LARGE else self.git

    def xet_hash(self) -> str:
        return self.sha256[::-1]


objects: dict[str, Blob] = {}
commits: dict[str, dict[str, Blob]] = {}
uses: list[int] = []
uploads = [0]
failures: list[int] = []
is_crawling = [False]
rates = [RATE]
# While this object is not empty, a filter sends it in the place of every other.
FILTER = "filter"
lock = threading.Lock()


def head_commit() -> str:
    with lock:
        commit = f"{uploads[0]:040x}"
        if "HASHED_COMMITS" in os.environ:
            commit = hashlib.sha1(commit.encode()).hexdigest()
        if commit not in commits:
            commits[commit] = dict(objects)
        return commit


def mac(key: bytes, text: str, algorithm: str) -> bytes:
    return hmac.new(key, text.encode(), algorithm).digest()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: object) -> None:
        pass

    def reply(self, status: int, body: bytes | memoryview = b"", headers: dict[str, str] | None = None) -> None:
        is_head = self.command == "HEAD"
        sys.stdout.write(f"{self.command} {self.path} {status} {0 if is_head else len(body)}\n")
        sys.stdout.flush()
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **(headers or {})}.items():
            self.send_header(name, value)
        time.sleep(DELAY)
        self.end_headers()
        began, rate = time.monotonic(), rates[-1]
        step = min(1 << 19, int(rate / 16) or 1 << 19)
        for at in range(0, 0 if is_head else len(body), step):
            if rate:
                time.sleep(max(0.0, began + min(at + step, len(body)) / rate - time.monotonic()))
            part = body[at : at + step]
            while is_crawling[0] and len(part) > 2000:
                self.wfile.write(part[:2000])
                part = part[2000:]
                time.sleep(0.1)
            self.wfile.write(part)

    def reply_json(self, value: object, headers: dict[str, str] | None = None) -> None:
        self.reply(200, json.dumps(value).encode(), headers)

    def reply_file(self, body: bytes, tag: str, headers: dict[str, str] | None = None, most: int = 1 << 62) -> None:
        if self.command == "GET" and FILTER in objects and (page := objects[FILTER].body) not in (b"", body):
            return self.reply(200, page, {"Content-Type": "text/html" if page.startswith(b"<") else "text/plain"})
        headers = {"ETag": f'"{tag}"', **(headers or {})}
        if self.headers.get("If-Match", headers["ETag"]) != headers["ETag"]:
            return self.reply(412)
        if "Range" not in self.headers:
            return self.reply(200, memoryview(body), headers)
        start, _, end = self.headers["Range"].removeprefix("bytes=").partition("-")
        first = int(start)
        last = min(int(end or len(body)), len(body) - 1, first + most - 1)
        if first > last:
            return self.reply(416, b"", {"Content-Range": f"bytes */{len(body)}"})
        headers["Content-Range"] = f"bytes {first}-{last}/{len(body)}"
        self.reply(206, memoryview(body)[first : last + 1], headers)

    def answer(self) -> None:
        url = urlsplit(self.path)
        self.place, self.query = unquote(url.path), dict(parse_qsl(url.query, keep_blank_values=True))
        body = self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.place.startswith("/upload/"):
            with lock:
                objects[self.place.removeprefix("/upload/")] = Blob.of(body)
                uploads[0] += 1
            return self.reply(200)
        if self.place.startswith("/fail/"):
            failures.append(int(self.place.removeprefix("/fail/")))
            return self.reply(200)
        if self.place.startswith("/crawl/"):
            is_crawling[0] = self.place == "/crawl/true"
            return self.reply(200)
        if self.place.startswith("/rate/"):
            rates.append(float(self.place.removeprefix("/rate/")))
            return self.reply(200)
        if failures:
            return self.reply(failures[-1])
        if self.place.startswith(("/latest/", "/token")):
            return self.role(body)
        try:
            {"hf": self.hugging_face, "modelscope": self.modelscope, "gs": self.gcs}.get(KIND, self.store)()
        except KeyError:
            self.reply(404)

    do_GET = do_HEAD = do_PUT = do_POST = answer

    def role(self, body: bytes) -> None:
        """EC2's metadata service, and Google's exchange of a service account's assertion."""
        if self.place == "/token":
            is_assertion = dict(parse_qsl(body.decode())).get("assertion", "").count(".") == 2
            return self.reply_json({"access_token": SECRET if is_assertion else "", "expires_in": 3600})
        if not self.place.endswith("/role"):
            return self.reply(200, b"role")
        uses.append(0)
        expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + TOKEN_SECONDS))
        key = {"AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, "Token": str(len(uses) - 1)}
        self.reply_json({"Code": "Success", "Expiration": expiry, **key})

    def signature(self) -> str:
        """What the `Authorization` header must end with, by each vendor's manual."""
        own = sorted((name.lower(), value) for name, value in self.headers.items())
        lines = "".join(f"{name}:{value}\n" for name, value in own if name.startswith(f"x-{KIND}-"))
        query = sorted((quote(name, safe=""), quote(value, safe="")) for name, value in self.query.items())
        sent = self.headers.get("Authorization", "")
        if KIND == "obs":
            text = f"{self.command}\n\n\n{self.headers['Date']}\n{lines}{quote(self.place)}"
            return f"OBS {KEY_ID}:" + base64.b64encode(mac(SECRET.encode(), text, "sha1")).decode()
        if KIND == "cos":
            fields = dict(pair.partition("=")[::2] for pair in sent.split("&"))
            names, span = fields.get("q-header-list", "").split(";"), fields.get("q-key-time", "")
            signed = "&".join(f"{name}={quote(value, safe='')}" for name, value in own if name in names)
            parameters = "&".join(f"{name.lower()}={value}" for name, value in query)
            text = f"{self.command.lower()}\n{self.place}\n{parameters}\n{signed}\n"
            text = f"sha1\n{span}\n{hashlib.sha1(text.encode()).hexdigest()}\n"
            return "q-signature=" + mac(mac(SECRET.encode(), span, "sha1").hex().encode(), text, "sha1").hex()
        moment = self.headers.get("x-oss-date", "")
        scope = f"{moment[:8]}/cn-hangzhou/oss/aliyun_v4_request"
        parameters = "&".join(f"{name}={value}" if value else name for name, value in query)
        text = f"{self.command}\n{quote(self.place)}\n{parameters}\n{lines}\n\nUNSIGNED-PAYLOAD"
        text = f"OSS4-HMAC-SHA256\n{moment}\n{scope}\n{hashlib.sha256(text.encode()).hexdigest()}"
        key = f"aliyun_v4{SECRET}".encode()
        for step in [*scope.split("/"), text]:
            key = mac(key, step, "sha256")
        return f"Signature={key.hex()}"

    def store(self) -> None:
        """OSS, COS and OBS check signatures. S3 checks only a role's token, if there is one."""
        most = 1 << 62
        if KIND != "s3" and not self.headers.get("Authorization", "").endswith(self.signature()):
            return self.reply(403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>")
        if KIND == "s3" and self.place.startswith("/bucket/role"):
            if "x-amz-security-token" not in self.headers:
                return self.reply(403, b"<Error><Code>AccessDenied</Code></Error>")
            token, most = int(self.headers["x-amz-security-token"]), 1 << 20
            uses[token] += 1
            if uses[token] > TOKEN_USES:
                time.sleep(TOKEN_SECONDS)
                return self.reply(400, b"<Error><Code>ExpiredToken</Code></Error>")
        if self.place.startswith("/v2/app/blobs/"):
            key = {blob.sha256: key for key, blob in objects.items()}[self.place[-64:]]
            return self.reply(307, b"", {"Location": f"/bucket/{key}?Signature=0"})
        if self.place.rstrip("/") != "/bucket":
            blob = objects[self.place.removeprefix("/bucket/")]
            return self.reply_file(blob.body, blob.md5, most=most)
        keys = self.keys(self.query.get("prefix", ""), self.query.get("marker", ""))
        items = "".join(
            f"<Contents><Key>{quote(key)}</Key><ETag>&quot;{objects[key].md5}&quot;</ETag>"
            f"<Size>{len(objects[key].body)}</Size></Contents>"
            for key in keys[:PAGE]
        )
        more = f"<EncodingType>url</EncodingType><IsTruncated>{str(len(keys) > PAGE).lower()}</IsTruncated>"
        self.reply(200, f"<ListBucketResult>{more}{items}</ListBucketResult>".encode())

    def keys(self, prefix: str, after: str) -> list[str]:
        return sorted(key for key in objects if key.startswith(prefix) and key > after)

    def has_token(self) -> bool:
        return self.headers.get("Authorization") == f"Bearer {SECRET}"

    def gcs(self) -> None:
        if not self.has_token():
            return self.reply(401)
        if self.place != "/storage/v1/b/bucket/o":
            blob = objects[self.place.removeprefix("/bucket/")]
            return self.reply_file(blob.body, blob.md5)
        keys = self.keys(self.query.get("prefix", ""), self.query.get("pageToken", ""))
        hashes = {key: base64.b64encode(bytes.fromhex(objects[key].md5)).decode() for key in keys[:PAGE]}
        items = [{"name": key, "size": str(len(objects[key].body)), "md5Hash": md5} for key, md5 in hashes.items()]
        self.reply_json({"items": items, "nextPageToken": keys[PAGE - 1] if len(keys) > PAGE else None})

    def origin(self) -> str:
        return f"{self.headers.get('X-Forwarded-Proto', 'http')}://{self.headers['Host']}"

    def hugging_face(self) -> None:
        if self.place.startswith("/cdn/"):
            _, _, name, commit, path = self.place.split("/", 4)
            blob = commits[commit][path]
            # The token must not follow a redirect to another port.
            if "Authorization" in self.headers:
                return self.reply(400)
            return self.reply_file(bytes(len(blob.body)) if name.startswith("liar") else blob.body, blob.md5)
        # A data set has the files of the model with its name.
        self.place = self.place.removeprefix("/datasets").replace("/api/datasets/", "/api/models/")
        if self.place.startswith("/api/resolve-cache/models/"):
            verb, (owner, name, revision, path) = "resolve-cache", self.place.split("/", 7)[4:]
        else:
            _, owner, name, verb, revision, path = (self.place.removeprefix("/api/models").split("/", 5) + [""] * 4)[:6]
        if name.startswith("private") and not self.has_token():
            return self.refuse(404, "RepoNotFound")
        commit = head_commit() if revision in ("main", "") else revision
        files = commits[commit]
        if verb in ("revision", ""):
            access = {"private": name.startswith("private"), "gated": name.startswith("gated") and "auto"}
            siblings = [{"rfilename": path} for path in files]
            return self.reply_json({"id": f"{owner}/{name}", "sha": commit, "siblings": siblings, **access})
        if verb == "paths-info":
            return self.tree({key: files[key] for _, key in parse_qsl(self.body.decode()) if key in files}, "", False)
        if verb == "tree":
            return self.tree(files, path, "xet" in name)
        if name.startswith("gated") and path != "README.md" and not self.has_token():
            return self.refuse(403, "GatedRepo")
        blob = files[path]
        if verb == "resolve-cache":
            return self.reply_file(blob.body, blob.git, {"X-Repo-Commit": commit})
        self.resolve(f"{owner}/{name}", commit, path, blob)

    def refuse(self, status: int, code: str) -> None:
        """The hub sends `status` to a user whom it knows, and 401 to others."""
        is_known = self.headers.get("Authorization") == f"Bearer {TOKEN_WITHOUT_RIGHTS}"
        self.reply(status if is_known else 401, b"", {"X-Error-Code": code})

    def tree(self, files: dict[str, Blob], folder: str, has_xet: bool) -> None:
        start = int(self.query.get("cursor", 0))
        below = sorted(key for key in files if key.startswith(f"{folder}/" if folder else ""))
        items = []
        for key in below[start : start + PAGE]:
            blob, size = files[key], len(files[key].body)
            item = {"type": "file", "path": key, "size": size, "oid": blob.git}
            if size >= LARGE:
                item["lfs"] = {"oid": blob.sha256, "size": size, "pointerSize": 130}
                item |= {"xetHash": blob.xet_hash()} if has_xet else {}
            items.append(item)
        link = f'<{self.origin()}{quote(self.place)}?recursive=true&cursor={start + PAGE}>; rel="next"'
        self.reply_json(items, {"Link": link} if len(below) > start + PAGE else {})

    def resolve(self, repository: str, commit: str, path: str, blob: Blob) -> None:
        """Redirects to the hub's own cache for a small file, and to another port for a large one."""
        headers, end = {"X-Repo-Commit": commit, "X-Linked-Etag": f'"{blob.digest()}"'}, f"{commit}/{quote(path)}"
        if len(blob.body) < LARGE:
            headers["Location"] = f"/api/resolve-cache/models/{repository}/{end}?etag=%22{blob.git}%22"
            return self.reply(307, b"", headers)
        headers["X-Linked-Size"], name = str(len(blob.body)), repository.partition("/")[2]
        if "xet" in name:
            headers["X-Xet-Hash"] = blob.xet_hash()
            headers["Link"] = f'<{self.origin()}/api/models/{repository}/xet-read-token/{commit}>; rel="xet-auth"'
            if self.headers.get("Accept") == "application/vnd.xet-fileinfo+json":
                return self.reply_json({"hash": blob.xet_hash(), "size": len(blob.body)}, headers)
        host = self.headers["Host"].split(":")[0]
        headers["Location"] = f"http://{host}:9001/cdn/{name}/{end}?Signature={time.monotonic_ns()}"
        self.reply(302, b"", headers)

    def modelscope(self) -> None:
        if self.place.endswith("/repo"):
            if not self.place.endswith("/public/repo") and not self.has_token():
                return self.reply(401)
            blob = objects[self.query["FilePath"]]
            return self.reply_file(blob.body, blob.md5)
        if not self.place.endswith(("/repo/files", "/repo/tree")):
            return self.reply(404)
        root = self.query["Root"] + "/" if "Root" in self.query else ""
        items: dict[str, object] = {}
        for key in self.keys(root, ""):
            folder, slash, _ = key.removeprefix(root).partition("/")
            if slash and self.query["Recursive"] != "True":
                items[folder] = {"Path": root + folder, "Type": "tree", "Size": 0, "Sha256": ""}
            else:
                blob = objects[key]
                items[key] = {"Path": key, "Type": "blob", "Size": len(blob.body), "Sha256": blob.sha256}
        self.reply_json({"Code": 200, "Data": {"Files": list(items.values())[:3000]}})


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, request: object, client_address: object) -> None:
        if not isinstance(sys.exc_info()[1], ConnectionError):
            raise


threading.Thread(target=Server(("", 9001), Handler).serve_forever, daemon=True).start()
Server(("", 9000), Handler).serve_forever()
