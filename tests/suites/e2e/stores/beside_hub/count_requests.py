"""Counts what a model of four files on four hosts costs the hub: DFNODE TOOLS MEGABYTES,... KIND_OF_REDIRECT..."""

import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from hub_users import HOME, Client, Node
from random_hub import HUB, REPOSITORIES, Blob, Repository

NODES = [Node(index) for index in range(4)]
CLIENTS = [Client("hub", node.endpoint) for node in NODES]
DIRECT = Client("hub", HUB)


def download(way, name, host):
    cache = HOME / f"cache{host}"
    if way == "get":
        done = NODES[host].run("get", f"hf://team/{name}", "--hub-cache", "-o", cache)
        assert done.returncode == 0, done
    client = DIRECT if way == "direct" else CLIENTS[host]
    found = client.call(verb="snapshot", repo_id=f"team/{name}", cache=cache, offline=way == "get")
    assert found == {"value": {path: it.sha256 for path, it in REPOSITORIES[name].files.items()}}, found


def cost(way, signs, hosts):
    name = f"{way}-{signs}"
    sizes = enumerate(sys.argv[3].split(","))
    files = {f"{at}.bin": Blob(os.urandom(1_000_000), True, times=int(size)) for at, size in sizes}
    hub = REPOSITORIES[name] = Repository(files, signs=signs)
    with ThreadPoolExecutor(hosts) as pool:
        list(pool.map(partial(download, way, name), range(hosts)))
    requests = hub.requests["api"] + hub.requests["resolve"]
    assert not hub.requests["refused by the CDN"], hub.requests
    for host in range(hosts):
        NODES[host].run("rm", f"hf://team/{name}")
        shutil.rmtree(HOME / f"cache{host}")
    return requests


# The library asks for no range, so both kinds of redirect cost it the same.
direct = 4 * cost("direct", "range", 1)
costs = {(way, signs): cost(way, signs, 4) for way in ("get", "hf") for signs in sys.argv[4:]}
print(f"requests to the hub: directly {direct}, with dfnode {costs}")
assert max(costs.values()) <= 1.5 * direct
