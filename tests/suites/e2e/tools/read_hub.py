"""Reads a file with huggingface_hub, as each caller and in each way: `read_hub.py HUB REPOSITORY FILE CALLER…`.

It asks both `HF_ENDPOINT` and, through the proxy, `HUB`. It prints `CALLER ENDPOINT WAY OUTCOME`, where the outcome is
the content's SHA-256 or the status of the refusal.
"""

import hashlib
import os
import sys
import tempfile
from pathlib import Path

from huggingface_hub import HfApi, get_session, hf_hub_url
from huggingface_hub.errors import HfHubHTTPError, LocalEntryNotFoundError
from huggingface_hub.utils import build_hf_headers, hf_raise_for_status

HUB, REPOSITORY, FILE, *CALLERS = sys.argv[1:]
TOKENS = {"owner": "dfnodesecret1234", "wrong-secret": "wrong-secret-000", "no-rights": "no-rights-secret"}
COMMIT = HfApi(token=TOKENS["owner"]).model_info(REPOSITORY, revision="main").sha


def snapshot(api: HfApi) -> bytes:
    return Path(api.snapshot_download(REPOSITORY, cache_dir=tempfile.mkdtemp()), FILE).read_bytes()


def one_file(api: HfApi) -> bytes:
    return Path(api.hf_hub_download(REPOSITORY, FILE, cache_dir=tempfile.mkdtemp())).read_bytes()


def get(api: HfApi, revision: str | None, headers: dict[str, str]) -> bytes:
    """What the client asks for after its HEAD, which is all that a refused caller gets to send otherwise."""
    url = hf_hub_url(REPOSITORY, FILE, revision=revision, endpoint=api.endpoint)
    response = get_session().get(url, headers=build_hf_headers(token=api.token) | headers, follow_redirects=True)
    hf_raise_for_status(response)
    return response.content


def get_branch(api: HfApi) -> bytes:
    return get(api, "main", {})


def get_commit_in_ranges(api: HfApi) -> bytes:
    return get(api, COMMIT, {"Range": "bytes=0-99"}) + get(api, COMMIT, {"Range": "bytes=100-"})


for caller in CALLERS:
    for endpoint in [os.environ["HF_ENDPOINT"], HUB]:
        for way in [snapshot, one_file, get_branch, get_commit_in_ranges]:
            try:
                outcome = hashlib.sha256(way(HfApi(endpoint, token=TOKENS.get(caller, False)))).hexdigest()
            except (HfHubHTTPError, LocalEntryNotFoundError) as error:
                refusal = error if isinstance(error, HfHubHTTPError) else error.__cause__
                outcome = str(refusal.response.status_code) if isinstance(refusal, HfHubHTTPError) else repr(error)
            print(caller, endpoint, way.__name__, outcome)
