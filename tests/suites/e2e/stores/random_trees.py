"""Compares `dfnode get -r` with random trees, as real servers list them: `random_trees.py RCLONE SEED COUNT`.

Each tree must arrive exactly, or be reported as failed. Each server's trees must arrive 95 times in 100.
"""

import json
import os
import random
import shutil
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

RCLONE, SEED, COUNT = sys.argv[1], sys.argv[2], int(sys.argv[3])
HOME = Path.cwd()
SERVERS = ["nginx", "nginx-json", "nginx-xml", "apache", "apache-fancy", "caddy", "python", "webdav", "webdav-proxied"]
PORTS = {name: 8100 + number for number, name in enumerate(SERVERS)}
TREES_AT_ONCE = 25
PARTS = [*"aAb1 #?%&+;=:'\"<>[]{}|^~@,$!*()\\ä北🙂", "a\u0308", "%20", "%2F", "&amp;", "..", "data", "login", "v1.2"]
LEGACY = [os.fsdecode(name) for name in (b"r\xe9", b"r\xe8", "北京".encode("gbk"), "南京".encode("gbk"))]


def commands():
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    Path("nginx.conf").write_text(f"""daemon off; master_process off; pid {HOME}/nginx.pid; events {{}}
        http {{ access_log off; root {HOME}/www; autoindex on; {"".join(f"{it}_temp_path {HOME}/tmp;" for it in kinds)}
            server {{ listen {PORTS["nginx"]}; }}
            server {{ listen {PORTS["nginx-json"]}; autoindex_format json; }}
            server {{ listen {PORTS["nginx-xml"]}; autoindex_format xml; }}
            server {{ listen {PORTS["webdav-proxied"]};
                location /outer/ {{ proxy_pass http://127.0.0.1:{PORTS["webdav"]}/; }} }} }}""")
    modules = ("mpm_event", "authz_core", "dir", "autoindex")
    Path("apache.conf").write_text(
        "".join(f"LoadModule {it}_module /usr/lib/apache2/modules/mod_{it}.so\n" for it in modules)
        + f"""ServerName trees.test
        User nobody
        Group nogroup
        PidFile apache.pid
        ErrorLog apache.log
        DocumentRoot {HOME}/www
        Options Indexes FollowSymLinks
        Listen 127.0.0.1:{PORTS["apache"]}
        Listen 127.0.0.1:{PORTS["apache-fancy"]}
        <VirtualHost *:{PORTS["apache-fancy"]}>
            IndexOptions FancyIndexing HTMLTable
        </VirtualHost>\n"""
    )
    # With its backlog of 5, Python's server would make most connections wait for a second.
    python = (
        "import runpy, socketserver; socketserver.TCPServer.request_queue_size = 128;"
        "runpy.run_module('http.server', run_name='__main__')"
    )
    return [
        ["/usr/sbin/nginx", "-e", f"{HOME}/nginx.log", "-c", f"{HOME}/nginx.conf"],
        ["/usr/sbin/apache2", "-d", str(HOME), "-f", "apache.conf", "-DFOREGROUND"],
        ["caddy", "file-server", "--browse", "--root", "www", "--listen", f"127.0.0.1:{PORTS['caddy']}"],
        [sys.executable, "-c", python, "-d", "www", "-b", "127.0.0.1", str(PORTS["python"])],
        [RCLONE, "serve", "webdav", "www", "--config", "/dev/null", "--addr", f"127.0.0.1:{PORTS['webdav']}"],
    ]


def wait_for(port):
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)
    sys.exit(f"nothing listens on port {port}: {Path('servers.log').read_text()}")


def random_name(rng, server):
    name = "".join(rng.choices(PARTS, k=rng.randint(1, 4)))
    if rng.random() < 0.1:
        name += rng.choice(LEGACY)
    if rng.random() < 0.05:
        letter = rng.choice("x北🙂")
        name += letter * ((249 - len(os.fsencode(name))) // len(letter.encode()))
    # nginx hides the names that begin with a dot from every client.
    if name == ".." or name.startswith(".") and server.startswith("nginx"):
        name = "_" + name
    return name + rng.choice(["", "", ".bin", ".txt", ".html"])


def fill(rng, server, folder, depth=0):
    folder.mkdir(parents=True)
    names = list(dict.fromkeys(random_name(rng, server) for _ in range(rng.randint(0 if depth else 1, 4))))
    links = []
    for number, name in enumerate(names):
        # Python's server finds a name that is not UTF-8 only by its own spelling.
        link = quote(name, errors="surrogatepass" if server == "python" else "surrogateescape")
        if depth < 3 and (depth or number) and rng.random() < 0.35:
            fill(rng, server, folder / name, depth + 1)
            links.append(f'<a href="{link}{rng.choice(["/", ""])}">more</a>')
        else:
            (folder / name).write_text(rng.randbytes(rng.choice([0, 8, 2000])).hex())
            links.append(rng.choice(["<a href='./{}'>file</a>", "<A HREF={}>file</A>", '<img src="{}">']).format(link))
    if rng.random() < 0.15:
        (folder / "index.html").write_text("<!doctype html><title>Manual</title>" + "".join(links))


def files_of(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def download(server, trees):
    """Returns the trees that dfnode reports as failed."""
    top = f"http://127.0.0.1:{PORTS[server]}{'/outer' if server == 'webdav-proxied' else ''}/{server}"
    # A single folder would be saved without its name.
    output = "out" if len(trees) > 1 else f"out/{trees[0]}"
    words = ["dfnode", "get", "-r", "--json", "-o", output, *(f"{top}/{tree}/" for tree in trees)]
    done = subprocess.run(words, capture_output=True)
    failures = [line for line in map(json.loads, done.stdout.splitlines()) if line.get("error")]
    assert bool(failures) == (done.returncode != 0), done
    for line in failures:
        print(server, ascii(line["output"]), ascii(line["error"]))
    failed = {line["output"].split("/")[1] for line in failures}
    for tree in set(trees) - failed:
        expected, got = files_of(Path("www", server, tree)), files_of(Path("out", tree))
        wrong = sorted(path for path, _ in expected.items() ^ got.items())
        assert not wrong, f"seed {SEED}, tree {tree} on {server} differs silently in {wrong!a}"
    shutil.rmtree("out", ignore_errors=True)
    return failed


def main():
    trees = {server: [str(it) for it in range(at, COUNT, len(SERVERS))] for at, server in enumerate(SERVERS)}
    for server in SERVERS:
        for tree in trees[server]:
            fill(random.Random(f"{SEED} {tree}"), server, Path("www", server, tree))
    for path in Path("www").rglob("*"):
        os.utime(path, (1e9, 1e9))
    failed: Counter[str] = Counter()
    with ExitStack() as stack:
        log = stack.enter_context(open("servers.log", "w"))
        for words in commands():
            # Apache signals its whole process group when it ends.
            process = subprocess.Popen(words, stdout=log, stderr=log, start_new_session=True)
            stack.callback(stack.enter_context(process).terminate)
        for port in PORTS.values():
            wait_for(port)
        for server, own in trees.items():
            for at in range(0, len(own), TREES_AT_ONCE):
                failed[server] += len(download(server, own[at : at + TREES_AT_ONCE]))
            print(f"{server}: {len(own) - failed[server]} of {len(own)} trees arrived")
    assert failed.total() <= COUNT / 20, failed
    assert all(failed[server] <= 1 + len(own) / 20 for server, own in trees.items()), failed


main()
