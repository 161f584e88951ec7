"""Fills a store with no help from dfnode: `upload.py PROTOCOL`, with a JSON object of keys and files on stdin.

It waits until the server on port 9000 of this host is ready, and makes the bucket `bucket` first. With the further
argument `AUTHORITY`, a file in PEM, it speaks TLS.
"""

import base64
import hashlib
import hmac
import json
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from email.utils import formatdate
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import quote, urlsplit

PROTOCOL = sys.argv[1]
TLS = ssl.create_default_context(cafile=sys.argv[2]) if sys.argv[2:] else None
KEY_ID, SECRET, HOST = "dfnodetest", "dfnodesecret1234", "127.0.0.1:9000"
GIVE_UP_SECONDS = 150


def mac(key: bytes, text: str) -> bytes:
    return hmac.new(key, text.encode(), "sha256").digest()


def send(method: str, target: str, body: bytes, headers: dict[str, str], host: str = HOST) -> None:
    connection = HTTPSConnection(host, timeout=120, context=TLS) if TLS else HTTPConnection(host, timeout=120)
    connection.request(method, target, body, headers)
    response = connection.getresponse()
    text = response.read()
    connection.close()
    # 409: the bucket exists.
    if response.status >= 300 and response.status != 409:
        raise HTTPException(f"{method} {target}: {response.status} {text!r}")


def s3(key: str, body: bytes) -> None:
    path, moment = quote(f"/bucket/{key}".rstrip("/")), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"host": HOST, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": moment}
    lines, names = "".join(f"{name}:{value}\n" for name, value in headers.items()), ";".join(headers)
    request = hashlib.sha256(f"PUT\n{path}\n\n{lines}\n{names}\nUNSIGNED-PAYLOAD".encode()).hexdigest()
    scope, signature = f"{moment[:8]}/us-east-1/s3/aws4_request", f"AWS4{SECRET}".encode()
    for step in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{request}"]:
        signature = mac(signature, step)
    login = f"AWS4-HMAC-SHA256 Credential={KEY_ID}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    send("PUT", path, body, {**headers, "Authorization": login})


def azure(key: str, body: bytes) -> None:
    path = quote(f"/{KEY_ID}/bucket/{key}".rstrip("/"))
    headers = {"x-ms-blob-type": "BlockBlob", "x-ms-date": formatdate(usegmt=True), "x-ms-version": "2020-10-02"}
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    text = f"PUT\n\n\n{len(body) or ''}" + "\n" * 9 + f"{lines}/{KEY_ID}{path}" + ("" if key else "\nrestype:container")
    headers["Authorization"] = f"SharedKey {KEY_ID}:{base64.b64encode(mac(SECRET.encode(), text)).decode()}"
    send("PUT", path + ("" if key else "?restype=container"), body, headers)


def gcs(key: str, body: bytes) -> None:
    if key:
        send("POST", f"/upload/storage/v1/b/bucket/o?uploadType=media&name={quote(key, safe='')}", body, {})
    else:
        send("POST", "/storage/v1/b", b'{"name": "bucket"}', {"Content-Type": "application/json"})


def hdfs(key: str, body: bytes) -> None:
    """Only the owner may read. The first file shows that the data node is there."""
    connection = HTTPConnection(HOST, timeout=120)
    query = f"op=CREATE&overwrite=true&permission=600&user.name={KEY_ID}"
    connection.request("PUT", f"/webhdfs/v1/bucket/{quote(key or 'ready')}?{query}")
    url = urlsplit(connection.getresponse().getheader("Location") or "")
    connection.close()
    if not url.netloc:
        raise HTTPException("no data node")
    send("PUT", f"{url.path}?{url.query}", body if key else b"ready", {}, url.netloc)


def stand_in(key: str, body: bytes) -> None:
    send("PUT", f"/upload/{quote(key)}" if key else "/latest/", body, {})


def put(key: str, body: bytes) -> None:
    """A server that has just started may fail at first."""
    protocol = {"s3": s3, "azure": azure, "gcs": gcs, "hdfs": hdfs, "stand-in": stand_in}[PROTOCOL]
    give_up = time.monotonic() + GIVE_UP_SECONDS
    while True:
        try:
            return protocol(key, body)
        except (OSError, HTTPException):
            if time.monotonic() > give_up:
                raise
            time.sleep(0.1)


put("", b"")
files: dict[str, str] = json.load(sys.stdin)
with ThreadPoolExecutor(4) as pool:
    list(pool.map(lambda key: put(key, Path(files[key]).read_bytes()), files))
