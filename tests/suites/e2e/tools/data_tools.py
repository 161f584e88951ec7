"""Reads the payload into a file with a tool, as the guide shows: `data_tools.py TOOL FILE`.

`data_tools.py to_table FILE` turns a payload into the Parquet file that two of them read.
"""

import os
import sys
from importlib import import_module
from pathlib import Path

FILE = Path(sys.argv[2])
ROW_BYTES = 1 << 16


def to_table() -> bytes:
    payload = FILE.read_bytes()
    rows = [payload[at : at + ROW_BYTES] for at in range(0, len(payload), ROW_BYTES)]
    return import_module("pandas").DataFrame({"part": rows}).to_parquet(row_group_size=128, write_statistics=False)


def transformers() -> bytes:
    """`from_pretrained` gets its weights by this function, which needs no PyTorch."""
    return Path(import_module("transformers.utils").cached_file("owner/xet", "payload")).read_bytes()


def datasets() -> bytes:
    files = "hf://datasets/owner/xet/table.parquet"
    return b"".join(import_module("datasets").load_dataset("parquet", data_files=files, split="train")["part"])


def pandas() -> bytes:
    store = import_module("pyarrow.fs").S3FileSystem(
        endpoint_override=os.environ["AWS_ENDPOINT_URL"], proxy_options=os.environ.get("https_proxy")
    )
    return b"".join(import_module("pandas").read_parquet("bucket/table.parquet", filesystem=store)["part"])


FILE.write_bytes({way.__name__: way for way in [to_table, transformers, datasets, pandas]}[sys.argv[1]]())
