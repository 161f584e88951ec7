"""The nodes and the long-lived clients of a comparison. Its arguments begin with dfnode and the folder of the tools."""

import atexit
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from random_hub import HUB

DFNODE, TOOLS = sys.argv[1:3]
FOLDER = tempfile.TemporaryDirectory()
HOME = Path(FOLDER.name)
ENV = {"HOME": str(HOME), "HF_HUB_VERBOSITY": "critical", "PYTHONWARNINGS": "ignore", "LANG": "C.UTF-8"}
ENV |= {f"HF_HUB_DISABLE_{it}": "1" for it in ("TELEMETRY", "XET", "PROGRESS_BARS", "UPDATE_CHECK")}
ENV |= {"HF_HUB_ETAG_TIMEOUT": "120", "HF_HUB_DOWNLOAD_TIMEOUT": "120"}


def start(words, **more):
    process = subprocess.Popen(words, text=True, **more)
    atexit.register(process.wait)
    atexit.register(process.kill)
    return process


class Node:
    def __init__(self, index: int):
        self.data, port = HOME / f"node{index}", 20000 + 10 * index
        listen, proxy, status = (f"127.0.0.1:{port + it}" for it in range(3))
        self.endpoint = f"http://{proxy}/hf"
        flags = ["--open", "--no-mdns", "--listen", listen, "--proxy", proxy, "--status", status, "--hub-upstream", HUB]
        flags += ["--join", "127.0.0.1:20000"] if index else []
        log = HOME / f"node{index}.log"
        process = start([DFNODE, "run", "--data", self.data, *flags], env=ENV, stderr=log.open("w"))
        while (seen := self.run("peers", "--json")).returncode or index and "127.0.0.1" not in seen.stdout:
            assert process.poll() is None, log.read_text()
            time.sleep(0.05)

    def run(self, *words, **variables):
        env = ENV | {"HF_ENDPOINT": HUB, "DFNODE_DATA": str(self.data)} | variables
        return subprocess.run([DFNODE, *words], env=env, cwd=HOME, capture_output=True, text=True)


class Client:
    def __init__(self, version: str, endpoint: str):
        words = [f"{TOOLS}/{version}/bin/python", Path(__file__).with_name("hub_client.py"), HUB]
        self.process = start(words, env=ENV | {"HF_ENDPOINT": endpoint}, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def call(self, **asked):
        print(json.dumps(asked, default=str), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())
