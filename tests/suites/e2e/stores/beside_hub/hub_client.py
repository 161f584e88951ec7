"""Makes one call of huggingface_hub for each line of JSON, and prints its outcome. The argument is the hub's URL."""

import hashlib
import json
import re
import sys
import time
from pathlib import Path

import huggingface_hub as hub
from huggingface_hub.utils import _http

# The stand-in counts as a hub with https, and the node's endpoint does not.
pattern = _http.REPO_API_REGEX.pattern.replace("https://[^/]+", re.escape(sys.argv[1]))
_http.REPO_API_REGEX = re.compile(pattern, re.VERBOSE)
# Its faults end after a number of requests.
time.sleep = lambda _: None


def digest(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def call(verb, path=None, patterns=None, cache=None, offline=False, **repository):
    where = {"cache_dir": cache, "local_files_only": offline, **repository}
    if verb == "snapshot":
        top = Path(hub.snapshot_download(**where, **(patterns or {}), max_workers=1))
        return {str(it.relative_to(top)): digest(it) for it in top.rglob("*") if it.is_file()}
    if verb == "file":
        return {path: digest(hub.hf_hub_download(filename=path, **where))}
    if verb == "exists":
        return hub.file_exists(filename=path, **repository)
    if verb == "list":
        return sorted(hub.list_repo_files(**repository))
    if verb == "ids":
        return {it.path: it.blob_id for it in hub.get_cached_repo_tree(cache_dir=cache, **repository)}
    revision = repository.pop("revision")
    made = hub.create_repo(exist_ok=True, **repository)
    done = hub.upload_file(path_or_fileobj=b"result", path_in_repo=path, revision=revision, **repository)
    return [[it.repo_type, it.repo_id == repository["repo_id"]] for it in (made, done.repo_url)]


for line in sys.stdin:
    try:
        outcome = {"value": call(**json.loads(line))}
    except Exception as error:
        outcome = {"error": type(error).__name__, "words": str(error)[:300]}
    print(json.dumps(outcome), flush=True)
