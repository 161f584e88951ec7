"""Copies objects 0 to COUNT - 1 of a folder into `out` with boto3: `read_folder.py BUCKET FOLDER COUNT [unsigned]`."""

import sys
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore import UNSIGNED
from botocore.config import Config

bucket, folder, count = sys.argv[1:4]
client = boto3.client("s3", config=Config(signature_version=UNSIGNED) if sys.argv[4:] else None)


def copy(number: int) -> None:
    client.download_file(bucket, f"{folder}/{number}", f"out/{number}")


with ThreadPoolExecutor(8) as pool:
    list(pool.map(copy, range(int(count))))
