"""Stands in for a public S3 bucket of any size, without storing it: `generated_bucket.py OBJECTS`.

It listens on port 9000. Each object holds its own number in eight digits, and is sent whole.
"""

import asyncio
import hashlib
import re
import sys

OBJECTS = int(sys.argv[1])
PAGE = 1000


def tag(number: int) -> bytes:
    return hashlib.md5(b"%08d" % number).hexdigest().encode()


def page(first: int) -> bytes:
    end = min(first + PAGE, OBJECTS)
    row = b"<Contents><Key>train/class-%05d/image-%08d.jpeg</Key><Size>8</Size><ETag>&quot;%s&quot;</ETag></Contents>"
    rows = b"".join(row % (number // 1000, number, tag(number)) for number in range(first, end))
    more = b"<IsTruncated>true</IsTruncated><NextContinuationToken>%d</NextContinuationToken>" % end
    return b"<ListBucketResult>%s%s</ListBucketResult>" % (more if end < OBJECTS else b"", rows)


def response(request: bytes) -> bytes:
    method, target, _ = request.split(b" ", 2)
    if target.endswith(b".jpeg"):
        body = target[-13:-5]
        headers = b'ETag: "%s"\r\n' % tag(int(body))
    else:
        cursor = re.search(rb"continuation-token=(\d+)", target)
        body, headers = page(int(cursor[1]) if cursor else 0), b""
    head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n%s\r\n" % (len(body), headers)
    return head if method == b"HEAD" else head + body


class Connection(asyncio.Protocol):
    rest = b""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        *requests, self.rest = (self.rest + data).split(b"\r\n\r\n")
        for request in requests:
            self.transport.write(response(request))


async def serve() -> None:
    server = await asyncio.get_running_loop().create_server(Connection, port=9000, backlog=1024)
    print("ready", flush=True)
    await server.serve_forever()


asyncio.run(serve())
