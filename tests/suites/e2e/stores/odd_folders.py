"""Downloads folders whose pages no standard server would write, and files with odd names."""

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

SIGN_IN = '<form><input type="password"></form><a href="help">help</a>'
LONG = "x" * 251 + ".bin"


def links(text):
    return "".join(f'<a href="{link}">link</a>' for link in text.split()) or "<p>"


# Each row has the site, the files that must arrive, and what a failure must say. A site maps a path to a page, to
# `>TARGET` for a redirect, or to a status. Any other path that ends in `.bin`, apart from its query, is a file.
ROWS: dict[str, tuple[dict, str, str]] = {
    "slashless": (
        {"": links("s v1.x t/"), "s": ">s/", "s/": links("a.bin"), "v1.x": ">v1.x/", "v1.x/": links("b.bin")}
        | {"t/": links("u"), "t/u": links("c.bin"), "t/u/": links("c.bin")},
        "s/a.bin v1.x/b.bin t/u/c.bin",
        "",
    ),
    "unescaped": ({"": links("%3Fs"), "%3Fs": ">./?s/", "%3Fs/": links("a.bin")}, "?s/a.bin", ""),
    "deep": ({"": links("s/ s/%61.bin t/u/b.bin"), "s/": links("a.bin")}, "s/a.bin t/u/b.bin", ""),
    "outside": ({"": links("a.bin ../b.bin ..%2Fc.bin //other.test/outside/d.bin")}, "a.bin", ""),
    "upward": ({"": links("page/2/"), "page/2/": links("../../ ../../a.bin ../../../b.bin")}, "a.bin", ""),
    "base": ({"": '<base href="s/">' + links("a.bin")}, "s/a.bin", ""),
    "pages": (
        {"": links("a.bin ?p=2 ?C=N;O=D ?action=delete"), "?p=2": links("b.bin ?p=3"), "?p=3": links("b.bin ?p=4")},
        "a.bin b.bin",
        "",
    ),
    "lost-page": ({"": links("a.bin ?p=2"), "?p=2": 403}, "", "403"),
    "closed-page": ({"": links("a.bin ?p=2"), "?p=2": SIGN_IN}, "", "sign-in"),
    "manual": (
        {"": links("a.html"), "index.html": links("a.html"), "a.html": "<link href=s.css>", "s.css": "url(b.bin)"},
        "index.html a.html s.css b.bin",
        "",
    ),
    "sign-in": ({"": SIGN_IN, "help": "<p>"}, "", "sign-in"),
    "closed-folder": ({"": links("a.bin s/"), "s/": ">../sso?to=s", "sso?to=s": links("b.bin")}, "a.bin", "no listing"),
    "led-away": ({"": links("a.bin s/"), "s/": ">/views/"}, "a.bin", "no listing"),
    "gate": ({"": links("a.bin s/"), "s/": ">../sso/", "sso/": links("b.bin")}, "a.bin", "no listing"),
    "closed-file": ({"": links("a.bin b"), "b": ">in", "b/": ">../in", "in": SIGN_IN}, "a.bin", "sign-in"),
    "inner": ({"": links("a.bin s/"), "s/": "<a href=../>..</a><a href=/s/b>b</a>"}, "a.bin", "another path"),
    "inner-base": ({"": links("s/"), "s/": '<base href="/inner/s/">' + links("a.bin")}, "s/a.bin", ""),
    "spelling": ({"": links("a.bin /SPELLING/b.bin /SPELLING/c.txt")}, "a.bin b.bin", ""),
    "dead-icon": ({"": "<link href=s.css><img src=i.png>" + links("a.bin")}, "a.bin", ""),
    "dead-link": ({"": "<img src=i.png>" + links("a.bin i.png")}, "a.bin", "404"),
    "headings": ({"": links("a.bin s/"), "s/": "<title>s</title><h1>/headings/s/</h1>"}, "a.bin", ""),
    "scripted": ({"": links("a.bin s/"), "s/": "<script>list()</script>"}, "a.bin", "no listing"),
    "empty": ({"": links("a.bin s/ t/"), "s/": links(""), "t/": "<a href=../>..</a>"}, "a.bin", ""),
    "menu": ({"": links("a.bin s/ t/"), "s/": "Sorry" + links("../ ../t/"), "t/": links("")}, "a.bin", "no listing"),
    "maintenance": (dict.fromkeys(["", "index.html", "dfnode-no-such-file.html"], "Sorry"), "", "no listing"),
    "by-query": ({"": links("?d=x"), "?d=x": links("?d=x/1"), "?d=x/1": links("x/1/a.bin")}, "x/1/a.bin", ""),
    "script": ({"": links("l.php"), "l.php": links("?p=2"), "l.php?p=2": links("a.bin")}, "l.php a.bin", ""),
    "away": ({"": links("home"), "home": ">/deep/"}, "home", ""),
    "broken": ({"": links("a.bin b"), "b": 500}, "a.bin", "missing"),
    "latest": ({"": links("new/"), "new/": ">../1/", "1/": links("a.bin")}, "new/a.bin", ""),
    "loops": ({"": links("a.bin s/ t/"), "s/": ">../", "t/": ">../"}, "a.bin", "repeats"),
    "views": ({"": links("a.bin?edit a.bin?raw a.bin")}, "a.bin", ""),
    "queries": ({"": links("a.bin?id=1 a.bin?id=2")}, "a.bin", "same name"),
    "escaped-slash": ({"": links("s/a.bin s%2Fa.bin")}, "s/a.bin", "same name"),
    "legacy": ({"": links("\udce9.bin %E8.bin")}, "\udce9.bin \udce8.bin", ""),
}
PORTS_WITH_SECRET: set[int] = set()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        _, row, path = self.path.split("/", 2)
        if "secret" in str(self.headers):
            PORTS_WITH_SECRET.add(self.connection.getsockname()[1])
        is_file = path.split("?")[0].endswith(".bin")
        answer = ROWS[row][0].get(path, path if is_file else 404)
        if isinstance(answer, int):
            return self.send_error(answer)
        self.send_response(302 if answer.startswith(">") else 200)
        if answer.startswith(">"):
            self.send_header("Location", answer[1:])
        self.send_header("Content-Type", "text/plain" if is_file else "text/css" if ".css" in path else "text/html")
        self.send_header("Content-Length", str(len(os.fsencode(answer))))
        self.end_headers()
        self.wfile.write(os.fsencode(answer))

    def log_message(self, *_):
        pass


def expect(output, words, files, failure=""):
    done = subprocess.run(["dfnode", "get", "-o", output, *words], capture_output=True, text=True)
    got = {str(path.relative_to(output)) for path in Path(output).rglob("*") if path.is_file()}
    assert got == set(files.split()) and bool(failure) == bool(done.returncode) and failure in done.stderr, (got, done)
    return done.stderr


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.server_port}"
for row, (_, files, failure) in ROWS.items():
    expect(row, ["-r", f"{url}/{row}/"], files, failure)
assert Path("views/a.bin").read_text() == "a.bin"
expect("local", ["-r", Path("legacy").absolute().as_uri()], ROWS["legacy"][1])
assert Path("local/\udce9.bin").read_text() == "%E9.bin"
said = expect("long", [f"{url}/deep/{it}" for it in (LONG, f"y{LONG}", "%E9.bin")], f"{LONG} y{LONG[:-1]} \udce9.bin")
assert said.count("saving it as") == 1, said

# The link stands for a file system that ignores case.
Path("case").mkdir()
Path("case/a.bin").touch()
Path("case/A.bin").symlink_to("a.bin")
expect("case", [f"{url}/deep/a.bin", f"{url}/deep/A.bin"], "a.bin A.bin", "case-sensitive")

mirror = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=mirror.serve_forever, daemon=True).start()
ROWS["moved"] = ({"": f">http://127.0.0.1:{mirror.server_port}/pages/"}, "", "")
expect("moved", ["-r", f"{url}/moved/", "-H", "Authorization: Bearer secret", "-H", "X-Key: secret"], "a.bin b.bin")
assert PORTS_WITH_SECRET == {server.server_port}
