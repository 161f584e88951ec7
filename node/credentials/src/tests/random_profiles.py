"""Prints random AWS files and variables, and what botocore makes of each, as lines of JSON.

Arguments: HOME SEED COUNT. botocore's transport is replaced, so nothing is sent anywhere.
"""

import functools
import gc
import hashlib
import io
import json
import os
import random
import re
import sys
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import botocore.credentials
import botocore.hooks
import botocore.httpsession
import botocore.loaders
import botocore.session
import botocore.tokens
import urllib3
from botocore.awsrequest import AWSResponse

HOME, SEED, COUNT = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
LATER = "2099-01-01T00:00:00Z"
NAMES = ["default", "work", "my team", "Base"]
REGIONS = ["us-east-1", "eu-west-1", "us-west-2", "ap-east-1", "cn-north-1", "us-gov-west-1", "eusc-de-east-1", "auto"]
SWITCHES = ["use_fips_endpoint", "use_dualstack_endpoint", "ignore_configured_endpoint_urls"]
FIELDS = ["Action", "RoleArn", "ExternalId", "DurationSeconds", "WebIdentityToken", "account_id", "role_name"]
SSO = {"sso_start_url": "https://start.test", "sso_region": "us-west-2"}
LOADER = botocore.loaders.create_loader()
dice = random.Random()


def maybe(chance: float, **settings) -> dict:
    return settings if dice.random() < chance else {}


def word() -> str:
    return f"w{dice.randrange(10**6)}"


def server() -> str:
    host = dice.choice([f"{word()}.test", f"{word()}.test:9000", word(), "192.0.2.1:9000"])
    return dice.choice(["http://", "https://"]) + host + dice.choice(["", "", "/", "/front"])


def switch() -> str:
    return dice.choice(["true", "True", "false", "1"])


def key() -> dict:
    secret = word() + dice.choice(["", "/+=", "#a;b", "%s:\\n", '"'])
    tokens = maybe(0.3, aws_session_token=word()) | maybe(0.1, aws_security_token=word())
    return {"aws_access_key_id": word()} | maybe(0.98, aws_secret_access_key=secret) | tokens


def identity() -> dict:
    role = {"role_arn": f"arn:aws:iam::123456789012:role/{word()}"} | maybe(0.3, external_id=word())
    role |= maybe(0.3, duration_seconds=dice.choice(["900", "long"]))
    printed = json.dumps({"Version": 1, "AccessKeyId": word(), "SecretAccessKey": "s"} | maybe(0.5, Expiration=LATER))
    quoted = dice.choice([f"'{printed}'", json.dumps(printed), printed.replace('"', '\\"')])
    kinds = [
        key(),
        role | {"source_profile": dice.choice(NAMES)},
        role | {"credential_source": dice.choice(["Environment", "EcsContainer", "Ec2InstanceMetadata"])},
        role | {"web_identity_token_file": f"{HOME}/token"},
        {"credential_process": f"/bin/echo {quoted}"},
        {"sso_account_id": "123456789012", "sso_role_name": word()} | dice.choice([SSO, {"sso_session": "firm"}]),
        {"login_session": "me"},
    ]
    return dice.choices(kinds, [30, 25, 10, 10, 12, 12, 1])[0]


def place() -> dict:
    s3 = maybe(0.8, addressing_style=dice.choice(["virtual", "virtual", "path", "auto"]))
    s3 |= maybe(0.1, use_accelerate_endpoint=switch()) | maybe(0.1, use_dualstack_endpoint=switch())
    found = maybe(0.6, region=dice.choice(REGIONS)) | maybe(0.3, endpoint_url=server()) | maybe(0.25, services="own")
    found |= maybe(0.5, s3=s3 | {"max_concurrent_requests": "4"}) | maybe(0.2, ca_bundle=f"{HOME}/first.pem")
    found |= maybe(0.15, sts_regional_endpoints="legacy") | maybe(0.3, output="json")
    return found | maybe(0.25, **{dice.choice(SWITCHES): switch()})


def written(sections: list) -> str:
    """The text of a file, in one of the ways in which people write it."""
    lines = []
    for header, settings in dice.sample(sections, len(sections)):
        lines.append(f"[{header}]" + dice.choice(["", "", " # note", " ; note"]))
        indent = dice.choice(["", "", "  ", "\t"])
        for name, value in dice.sample(list(settings.items()), len(settings)):
            start = indent + dice.choice([name, name, name.upper()]) + dice.choice([" = ", "=", ": ", "\t=\t"])
            if isinstance(value, dict):
                lines += [start, *(f"{indent}  {inner} = {text}" for inner, text in value.items())]
            else:
                lines.append(start + value + dice.choice(["", " "]))
            lines += dice.choice([[], [], [""], ["# region = no"], ["   ; note"]])
    if lines and dice.random() < 0.03:
        lines.insert(dice.randrange(len(lines)), dice.choice(["oops", dice.choice(lines).strip()]))
    return dice.choice(["\n", "\r\n"]).join(lines)


def variables() -> dict:
    found = {"HOME": str(HOME), "BOTO_CONFIG": "~/boto", "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://instance.test/"}
    found |= maybe(0.5, AWS_PROFILE=dice.choice(NAMES)) | maybe(0.15, AWS_DEFAULT_PROFILE=dice.choice(NAMES))
    found |= maybe(0.12, **{name.upper(): value for name, value in key().items()})
    found |= maybe(0.25, AWS_DEFAULT_REGION=dice.choice(REGIONS)) | maybe(0.4, AWS_EC2_METADATA_DISABLED="true")
    for service in ["", "_S3", "_STS", "_SSO"]:
        found |= maybe(0.1, **{f"AWS_ENDPOINT_URL{service}": dice.choice([server(), server(), ""])})
    found |= maybe(0.15, **{f"AWS_{dice.choice(SWITCHES).upper()}": switch()})
    role = maybe(0.8, AWS_ROLE_ARN="arn:aws:iam::123456789012:role/pod")
    found |= maybe(0.1, AWS_WEB_IDENTITY_TOKEN_FILE=f"{HOME}/token", **role)
    found |= maybe(0.5, AWS_CONTAINER_CREDENTIALS_FULL_URI="http://localhost/container")
    found |= maybe(0.1, AWS_CA_BUNDLE=f"{HOME}/second.pem") | maybe(0.1, REQUESTS_CA_BUNDLE=f"{HOME}/third.pem")
    found |= maybe(0.15, AWS_CONFIG_FILE=dice.choice(["~/other", "$HOME/other", "${HOME}/other", "/dev/null", ""]))
    return found | maybe(0.1, AWS_SHARED_CREDENTIALS_FILE=dice.choice([f"{HOME}/keys", "~/absent"]))


def config() -> str:
    sections = []
    for name in dice.sample(NAMES, dice.choice([3, 4, 4, 4])):
        header = dice.choice([f"profile {name}", f'profile "{name}"', f"profile  '{name}'"])
        header = name if dice.random() < (0.8 if name == "default" else 0.03) else header
        sections.append((header, place() | maybe(0.8, **identity()) | maybe(0.2, **identity())))
    services = {name: {"endpoint_url": server()} for name in dice.sample(["s3", "sts", "sso", "ec2"], 2)}
    others = maybe(0.97, **{"services own": services, "sso-session firm": SSO}) | maybe(0.05, DEFAULT=place())
    return written(sections + list(others.items()))


def credentials() -> str:
    names = dice.sample(NAMES, dice.randrange(4))
    return written([(name, dice.choice([key(), identity()]) | maybe(0.15, **place())) for name in names])


def files() -> dict:
    found = {".aws/config": config(), "other": config(), ".aws/credentials": credentials(), "keys": credentials()}
    old = maybe(0.2, aws_access_key_id=word(), aws_secret_access_key=word())
    found |= {"token": word(), "boto": written([("Credentials", old)])}
    for name in ["firm", SSO["sso_start_url"]]:
        token = {"accessToken": word(), "expiresAt": LATER, "startUrl": SSO["sso_start_url"], "region": "us-west-2"}
        found[f".aws/sso/cache/{hashlib.sha1(name.encode()).hexdigest()}.json"] = json.dumps(token)
    return found | {f"{name}.pem": f"-----BEGIN CERTIFICATE-----{name}" for name in ["first", "second", "third"]}


def issue(url: str, action: str) -> str:
    """The reply of a service that issues keys."""
    issued = {"AccessKeyId": word(), "SecretAccessKey": word(), "SessionToken": word(), "Expiration": LATER}
    if action:
        inner = "".join(f"<{name}>{value}</{name}>" for name, value in issued.items())
        result = f"<{action}Result><Credentials>{inner}</Credentials></{action}Result>"
        return f"<{action}Response>{result}</{action}Response>"
    if url.endswith("/federation/credentials"):
        lower = {name[0].lower() + name[1:]: value for name, value in issued.items()}
        return json.dumps({"roleCredentials": lower | {"expiration": 4 * 10**12}})
    if url.endswith(("/api/token", "/security-credentials")):
        return "name"
    return json.dumps(issued | {"Token": word(), "Code": "Success"})


def observe(bucket: str) -> dict:
    """Reads an object. Returns the request for it or an error, and the replies to all other requests."""
    seen: dict = {"replies": {}}

    def send(transport, request):
        url, body = request.url.split("?")[0].rstrip("/"), ""
        signature = re.search(r"Credential=(.*?)/\d+/(.*?)/", str(request.headers.get("Authorization")))
        signer = list(signature.groups()) if signature else []
        if "bucket.192." in url:
            raise ValueError("botocore has put the bucket before an address, and no such host exists")
        if url.endswith("/object"):
            roots = None if transport._verify is True else Path(transport._verify).read_text()
            # The first region has two names, and dfnode uses the one under which hosts share.
            url = url.replace("s3.amazonaws.com", "s3.us-east-1.amazonaws.com")
            seen["request"] = {"url": url, "id": signer[0], "region": signer[1], "roots": roots}
        else:
            # Without a region, botocore makes up a name for the FIPS and IPv6 servers.
            url = url.replace("aws-global", "us-east-1")
            signer = [part.replace("aws-global", "us-east-1") for part in signer]
            fields = dict(parse_qsl(request.body or urlsplit(request.url).query))
            question = " ".join([url, *signer, *(fields[name] for name in FIELDS if name in fields)])
            body = seen["replies"].setdefault(question, issue(url, fields.get("Action", "")))
        return AWSResponse(url, 200, {}, urllib3.HTTPResponse(io.BytesIO(body.encode()), preload_content=False))

    botocore.httpsession.URLLib3Session.send = send
    try:
        session = botocore.session.Session()
        session.register_component("data_loader", LOADER)
        session.create_client("s3").get_object(Bucket=bucket, Key="object")
        used = session.get_credentials().get_frozen_credentials()
        seen["request"] |= {"secret": used.secret_key, "token": used.token}
    except Exception as error:
        # dfnode takes AWS_PROFILE=default like no variable.
        seen["error"] = "NoDefault" if "profile (default) could not" in str(error) else type(error).__name__
    return seen


def main() -> None:
    # Each session would check the same handlers and names again, which takes a third of its time.
    botocore.hooks.accepts_kwargs = lambda _: True
    alias = functools.cache(botocore.hooks.EventAliaser(None)._alias_event_name)
    botocore.hooks.EventAliaser._alias_event_name = staticmethod(alias)
    for provider in [botocore.credentials.SSOProvider, botocore.tokens.SSOTokenProvider]:
        provider._SSO_TOKEN_CACHE_DIR = f"{HOME}/.aws/sso/cache"
    (HOME / ".aws/sso/cache").mkdir(parents=True, exist_ok=True)
    for number in range(COUNT):
        dice.seed(f"{SEED} {number}")
        texts, chosen, bucket = files(), variables(), dice.choice(["bucket"] * 4 + ["dotted.bucket", "Old_Bucket"])
        for name, text in texts.items():
            (HOME / name).unlink(missing_ok=True)
            (HOME / name).write_bytes(text.encode())
        os.environ.clear()
        os.environ.update(chosen)
        print(json.dumps({"files": texts, "variables": chosen, "bucket": bucket} | observe(bucket)))
        if number in (0, 20):
            # Otherwise much time goes into scanning botocore's models for garbage.
            gc.freeze()


main()
