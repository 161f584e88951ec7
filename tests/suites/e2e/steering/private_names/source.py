"""A web server, store, hub and registry in one. A path with a mark, or one of Bob's, needs a login.

The last word of a path, or the tag of an image, selects the content. So different repositories can have the same bytes.
"""
import hashlib
import json
import re
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
BY_DIGEST: dict[str, bytes] = {}


def keep(data):
    digest = "sha256:" + hashlib.sha256(data).hexdigest()
    BY_DIGEST[digest] = data
    return digest


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def head(self, status, length, headers):
        self.send_response(status)
        headers.update({"Content-Length": length, "Docker-Distribution-Api-Version": "registry/2.0"})
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def do_GET(self):
        path, _, query = self.path.partition("?")
        word = path.rsplit("/", 1)[1]
        if "/without-login/" in path:
            return self.head(404, 0, {})
        if re.search("zq7|bobs", path) and "Authorization" not in self.headers and "Signature" not in query:
            return self.head(401, 0, {"WWW-Authenticate": 'Basic realm="test"'})
        if word == "missing":
            return self.head(404, 0, {})
        data, headers = BY_DIGEST.get(word) or word.encode() * 20_000, {"X-Repo-Commit": "c" * 40}
        if "/manifests/" in path:
            headers["Content-Type"] = MANIFEST
            if word not in BY_DIGEST:
                layers = [{"digest": keep(data), "size": len(data)}]
                data = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "layers": layers}).encode()
        if data.startswith(b"broken") and self.command == "GET" and self.headers["Range"] != "bytes=0-0":
            return self.head(400, 0, {})
        headers["ETag"] = '"{}"'.format(keep(data).removeprefix("sha256:"))
        if path.startswith("/v2/"):
            headers["Docker-Content-Digest"] = keep(data)
        part, wanted = data, re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        if wanted:
            first = int(wanted[1])
            part = data[first:int(wanted[2] or len(data)) + 1]
            headers["Content-Range"] = f"bytes {first}-{first + len(part) - 1}/{len(data)}"
        self.head(206 if wanted else 200, len(part), headers)
        if self.command == "HEAD":
            return
        while data.startswith(b"slow") and len(part) > 100:
            self.wfile.write(part[:100])
            part = part[100:]
            time.sleep(0.5)
        self.wfile.write(part)

    do_HEAD = do_GET


ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("", 80), Handler)
print("listening", flush=True)
server.serve_forever()
