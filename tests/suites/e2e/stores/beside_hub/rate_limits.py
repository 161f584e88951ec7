"""Meets the hub's rate limit at each step of a download: DFNODE TOOLS SECONDS_OF_THE_WINDOW."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from hub_users import HOME, Node
from random_hub import REPOSITORIES, Blob, Repository

NODE, WINDOW = Node(0), int(sys.argv[3])


def model(name, faults):
    hub = REPOSITORIES[name] = Repository({"f": Blob(os.urandom(1_000_000), True, times=5)}, window=WINDOW)
    hub.faults = faults
    return hub


def waits(name, path, faults):
    hub = model(name, faults)
    done = NODE.run("get", f"hf://team/{name}{path}", "-o", name)
    assert done.returncode == 0 and done.stderr.count(f"a pause of {WINDOW + 1} s") == 1, done
    assert (HOME / name / ("" if path else "f")).read_bytes() == hub.files["f"].pattern * 5


def a_cached_model_does_not_wait():
    hub = model("cached", {})
    assert NODE.run("get", "hf://team/cached").returncode == 0
    hub.window, hub.faults = 300, {"api": [429] * 99, "resolve": [429] * 99}
    # The notes are written in the background.
    assert any(NODE.run("get", "hf://team/cached", "-o", "again", "--timeout", "20s").returncode == 0 for _ in range(3))


def a_job_waits():
    model("job", {"cdn": [1, 429]})
    done = NODE.run("preheat", "hf://team/job", "--wait")
    assert done.returncode == 0, done


def a_timeout_ends_the_wait():
    model("timeout", {"cdn": [429]}).window = 300
    done = NODE.run("get", "hf://team/timeout/f", "--timeout", "8s")
    assert "took longer than it was given" in done.stderr, done


# The node asks a second time before it waits, for the notes to answer.
STEPS = [("listing", "", {"api": [429] * 2}), ("digest", "/f", {"resolve": [429] * 2})]
STEPS += [("listed", "", {"resolve": [429] * 2}), ("middle", "/f", {"cdn": [1, 429]})]
with ThreadPoolExecutor(7) as pool:
    running = [pool.submit(waits, *step) for step in STEPS]
    running += [pool.submit(it) for it in (a_cached_model_does_not_wait, a_job_waits, a_timeout_ends_the_wait)]
    for outcome in running:
        outcome.result()
