"""Reads `bucket/private` with boto3, as each caller and in each way: `read_bucket.py CALLER…`.

It prints `CALLER WAY OUTCOME`, where the outcome is the content's SHA-256 or the status of the refusal.
"""

import hashlib
import sys
from pathlib import Path

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

KEYS = {
    "owner": ("dfnodetest", "dfnodesecret1234"),
    "wrong-secret": ("dfnodetest", "wrong-secret-000"),
    "no-rights": ("no-rights", "no-rights-secret"),
}
OBJECT = {"Bucket": "bucket", "Key": "private"}


def connect(caller: str):
    if caller == "no-key":
        return boto3.client("s3", config=Config(signature_version=UNSIGNED))
    key_id, secret = KEYS[caller]
    return boto3.client("s3", aws_access_key_id=key_id, aws_secret_access_key=secret)


def download_file(client) -> bytes:
    client.download_file(**OBJECT, Filename="got")
    return Path("got").read_bytes()


def whole(client) -> bytes:
    return client.get_object(**OBJECT)["Body"].read()


def ranges(client) -> bytes:
    """What `download_file` asks for after its HEAD, which is all that a refused caller gets to send there."""
    return b"".join(client.get_object(**OBJECT, Range=part)["Body"].read() for part in ["bytes=0-99", "bytes=100-"])


for caller in sys.argv[1:]:
    client = connect(caller)
    if caller == "no-rights":
        # The right to another object must not count.
        client.get_object(Bucket="bucket", Key="open")["Body"].read()
    for way in [download_file, whole, ranges]:
        try:
            outcome = hashlib.sha256(way(client)).hexdigest()
        except ClientError as error:
            outcome = error.response["ResponseMetadata"]["HTTPStatusCode"]
        print(caller, way.__name__, outcome)
