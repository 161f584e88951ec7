"""Compares dfnode with two versions of huggingface_hub on random repositories: DFNODE TOOLS FIRST_SEED COUNT.

Each input goes five ways: each version directly and through `/hf`, and `get --hub-cache`. Each way has its own copy of
the repository, so that no cache hides a fault. With a sound hub the outcomes must be equal. With a passing fault either
side may fail, but no file may be wrong, and dfnode must succeed in 95 % of the inputs in which the library does.
"""

import hashlib
import random
import shutil
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatch
from urllib.parse import quote

from hub_users import HOME, Client, Node
from random_hub import HUB, REPOSITORIES, TOKEN, Blob, Repository

PATHS = ["config.json", "README.md", ".gitattributes", "model.bin", "onnx/model.bin", "onnx/deep/a.json", "a b+c.json"]
PATHS += ["模型.bin", "100%25.txt", "a#b?c&d.bin", "x[1].json", "a@refs/pr/1", "resolve/main/x", "year=1/part;0.bin"]
SPECIAL_REVISIONS = ["refs/pr/12", "refs/convert/parquet"]
# The exit codes for the library's errors. It calls a repository that it may not see absent.
EXITS = {"RepositoryNotFoundError": (3, 4), "GatedRepoError": (3,), "HfHubHTTPError": (3,)}
EXITS |= {"RevisionNotFoundError": (4,), "RemoteEntryNotFoundError": (4,)}
# Each variable with its value, and where the cache then lies below `~/NAME`.
VARIABLES = [("HF_HUB_CACHE", "~/{}", ""), ("HUGGINGFACE_HUB_CACHE", "$HOME/{}", "")]
VARIABLES += [("HF_HOME", "${{HOME}}/{}", "hub"), ("XDG_CACHE_HOME", "~/{}", "huggingface/hub")]


class Input:
    """A repository and a call. Only the name and the bytes depend on the `way`."""

    def __init__(self, seed: int, way: str):
        dice, self.name = random.Random(seed), f"r{seed}-{way}"
        pick, noise = dice.choice, random.Random(self.name)
        git, files = pick(["sha1"] * 7 + ["sha256"]), {}
        for path in dice.sample(PATHS, pick([1, 2, 2, 3, 4])):
            is_large = path.endswith(".bin")
            size, times = (5000, pick([1] * 30 + [60, 60, 1000])) if is_large else (pick([0, 2, 900, 900]), 1)
            files[path] = Blob(noise.randbytes(size), is_large, git, times)
        hub = self.hub = Repository(files, hashlib.new(git, self.name.encode()).hexdigest())
        hub.revision = pick(["main", "main", "v1.0", "feature/x", *SPECIAL_REVISIONS])
        hub.access, hub.page = pick(["public", "public", "gated", "private"]), pick([2, 1000, 1000])
        hub.signs, hub.has_resolve_cache = pick(["any", "range"] * 4 + ["method", "once"]), pick([False, True])
        hub.own_url = pick(["", "https://huggingface.co"])
        self.verb = pick(["snapshot"] * 4 + ["file"] * 3 + ["exists", "list", "upload"])
        self.path = pick([*files] * 4 + ["absent", "no/such"])
        self.patterns = {}
        for name in ("allow_patterns", "ignore_patterns"):
            self.patterns[name] = pick([None] * 5 + ["*.json", "*.bin", "onnx/*"])
        if not self.selected():
            self.patterns = {}
        self.token = pick([TOKEN] * 9 + [""] * 5 + ["stranger", "invalid"])
        owner, revision = pick(["team"] * 9 + ["former"]), pick([hub.revision] * 12 + [hub.commit] * 3 + ["absent"])
        if self.verb == "upload":
            owner, revision, self.token, self.path = "team", hub.revision, TOKEN, pick(["new", "unchanged"])
        elif dice.random() < 0.12:
            part = pick(["api", "resolve", "cdn"])
            hub.faults[part] = [0] * pick([0, 0, 1]) + [pick([429, 429, 500, 502, 503] + [1] * 2 * (part == "cdn"))]
        kind = pick(["model", "model", "dataset", "space"])
        self.asked = {"repo_id": f"{owner}/{self.name}", "repo_type": kind, "revision": revision}
        self.variable, self.names_node = pick(VARIABLES), pick([False, False, True])
        self.cache = HOME / self.name / self.variable[2]
        self.is_sound = not hub.faults and hub.signs != "method"
        if self.verb == "upload" or dice.random() > 0.04:
            REPOSITORIES[self.name] = hub

    def selected(self):
        if self.verb == "file":
            return [self.path]
        allow, ignore = self.patterns.get("allow_patterns") or "*", self.patterns.get("ignore_patterns") or ""
        return [it for it in self.hub.files if fnmatch(it, allow) and not fnmatch(it, ignore)]

    def call(self, client, offline=False):
        more = {"path": self.path, "patterns": self.patterns, "token": self.token or False, "offline": offline}
        outcome = client.call(verb=self.verb, cache=self.cache, **more, **self.asked)
        if "value" in outcome and self.verb in ("file", "snapshot"):
            right = {it: self.hub.files[it].sha256 for it in self.selected()}
            assert outcome["value"] == right, f"{self.name} has wrong files: {outcome}"
            outcome["value"] = sorted(right)
        if "value" in outcome and self.path == "new":
            assert self.hub.uploads == ["new"], f"{self.name} was not uploaded"
        return outcome

    def get(self):
        revision = self.asked["revision"]
        revision = revision if revision in SPECIAL_REVISIONS else quote(revision, safe="")
        words = [f"hf://{self.asked['repo_type']}s/{self.asked['repo_id']}@{revision}"]
        if self.verb == "file":
            words[0] += "/" + quote(self.path)
        else:
            for flag, name in (("--include", "allow_patterns"), ("--exclude", "ignore_patterns")):
                words += [f"{flag}={self.patterns[name]}"] if self.patterns.get(name) else []
        variables = {self.variable[0]: self.variable[1].format(self.name), "HF_TOKEN": self.token}
        endpoint = NODE.endpoint if self.names_node else HUB
        return NODE.run("get", "--hub-cache", *words, HF_ENDPOINT=endpoint, **variables)

    def check_cache(self):
        """The libraries find the files offline, and the current one knows whether they are all."""
        # Version 0.36 takes only 40 digits for a commit.
        for way in ["new"] + ["old"] * (len(self.asked["revision"]) < 64):
            found = self.call(CLIENTS[way], offline=True)
            assert "value" in found, f"{self.name} is not found by the {way} library: {found}"
        whole = CLIENTS["new"].call(verb="snapshot", cache=self.cache, offline=True, **self.asked)
        assert ("value" in whole) == (len(self.selected()) == len(self.hub.files)), f"{self.name}: {whole}"
        if len(self.hub.commit) == 40:
            ids = CLIENTS["new"].call(verb="ids", cache=self.cache, **self.asked)
            assert ids == {"value": {path: it.oid for path, it in self.hub.files.items()}}, f"{self.name}: {ids}"


def judge(one, way, theirs, has_succeeded, is_same, ours):
    if "value" in theirs:
        POSSIBLE[way] += 1
        DONE[way] += has_succeeded
    if not is_same and (one.is_sound or "value" in theirs):
        print(f"{one.name}: {one.verb} {one.asked}\n  directly: {theirs}\n  dfnode: {ours}", flush=True)
        DIFFERENCES.extend([one.name] * (one.is_sound or has_succeeded))


def compare(seeds, pool):
    """The ways run side by side, so that the others go on while one waits for a busy hub."""
    inputs = {way: [Input(seed, way) for seed in seeds] for way in [*CLIENTS, "get"]}
    calls = pool.map(lambda way: [it.call(CLIENTS[way]) for it in inputs[way]], CLIENTS)
    gets = pool.map(lambda it: it.verb in ("file", "snapshot") and it.get(), inputs["get"])
    outcomes = dict(zip(CLIENTS, calls, strict=True))
    for direct, way in (("old", "old-hf"), ("new", "new-hf")):
        for one, theirs, ours in zip(inputs[way], outcomes[direct], outcomes[way], strict=True):
            is_same = all(theirs.get(it) == ours.get(it) for it in ("value", "error"))
            judge(one, way, theirs, "value" in ours, is_same, ours)
    for one, theirs, done in zip(inputs["get"], outcomes["new"], gets, strict=True):
        if done:
            exits = (0,) if "value" in theirs else EXITS.get(theirs["error"], ())
            # `get` lists before it reads, so it knows that a gated repository lacks a file or a revision.
            is_absent = one.path not in one.hub.files or one.asked["revision"] == "absent"
            if theirs.get("error") == "GatedRepoError" and one.verb == "file" and is_absent:
                exits = (4,)
            judge(one, "get", theirs, not done.returncode, done.returncode in exits, done)
            if not done.returncode:
                one.check_cache()
    for way, all_of_way in inputs.items():
        for one in all_of_way:
            assert way in ("old", "new") or not one.hub.requests["leaked tokens"], f"{one.name}: the CDN has the token"
            shutil.rmtree(HOME / one.name, ignore_errors=True)
    REPOSITORIES.clear()


NODE = Node(0)
CLIENTS = {"old": Client("hub-0.36", HUB), "old-hf": Client("hub-0.36", NODE.endpoint)}
CLIENTS |= {"new": Client("hub", HUB), "new-hf": Client("hub", NODE.endpoint)}
POSSIBLE: Counter[str] = Counter()
DONE: Counter[str] = Counter()
DIFFERENCES: list[str] = []
FIRST, COUNT = map(int, sys.argv[3:])
with ThreadPoolExecutor(8) as threads:
    for at in range(FIRST, FIRST + COUNT, 100):
        compare(range(at, min(at + 100, FIRST + COUNT)), threads)
print(f"{COUNT} inputs; successes:", ", ".join(f"{way} {DONE[way]} of {POSSIBLE[way]}" for way in POSSIBLE))
assert not DIFFERENCES, DIFFERENCES
assert all(DONE[way] >= 0.95 * POSSIBLE[way] for way in POSSIBLE)
assert COUNT < 100 or all(POSSIBLE[way] > COUNT / 4 for way in ("old-hf", "new-hf", "get")), "the library itself fails"
