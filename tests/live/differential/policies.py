"""Sends every operation as each kind of caller, and under random policies of growing size."""

import json
import re
from collections.abc import Iterator
from itertools import product
from random import Random
from typing import Any

from tests.features.access.policies import allow, deny
from tests.live.differential.callers import Caller, list_callers, make_key, set_bucket_policy
from tests.live.differential.node import SEED, Node, api_request
from tests.live.differential.operations import BUCKET, OPERATIONS, s3_request
from tests.live.differential.outcomes import Outcome
from tests.live.differential.requests import address

_STATEMENT_COUNTS = (1, 2, 3, 5, 8, 13, 34)

_V1 = f"/v1/buckets/{BUCKET}"
_SETTINGS = {
    "versioning": {"versioning": "on"},
    "old-versions": {"old_versions": None},
    "lifecycle": {"lifecycle": {"Rules": []}},
    "cors": {"cors": [{"origins": ["*"], "methods": ["PUT"]}]},
    "no-cors": {"cors": []},
    "encryption": {"encryption": True},
    "no-encryption": {"encryption": False},
    "website": {"website": {"index": "start.html"}},
    "no-website": {"website": None},
    "policy": {"policy": OPERATIONS["PutBucketPolicy"].body.decode()},
    "no-policy": {"policy": None},
    "nothing": {},
}
_REQUESTS = {
    **OPERATIONS,
    **{
        f"{verb}Bucket{setting}": s3_request(f"{verb}Bucket{setting}")
        for verb, setting in product(("Get", "Delete"), ("Policy", "Website", "Cors", "Tagging"))
    },
    **{
        f"v1-get{part}": api_request(f"GET {_V1}{part}")
        for part in ("/settings", "/keys", "/versions/doc", "/tags/doc", "/objects/dir/source")
    },
    **{f"v1-set-{n}": api_request(f"PUT {_V1}/settings", body) for n, body in _SETTINGS.items()},
    "CreateBucket": s3_request("CreateBucket", Bucket=f"{BUCKET}-new"),
    "PutObjectAcl": s3_request("PutObjectAcl", ACL="private"),
    "v1-get-bucket": api_request(f"GET {_V1}"),
    "v1-link": api_request("POST /v1/links", {"bucket": BUCKET, "key": "doc"}),
    "v1-grant": api_request(f"PUT {_V1}/keys/other", {"right": "read"}),
    "v1-revoke": api_request(f"DELETE {_V1}/keys/other"),
}
_LAST = (
    ".*(DeleteObjects?|-delete)",
    "v1-publish",
    "PutPublicAccessBlock",
    "DeleteBucket|.*-delete-bucket",
)
"""These operations affect the result of others, so they come last, in this order."""

_ACTIONS = """
    GetObject GetObjectVersion GetObjectAttributes GetObjectTagging PutObject PutObjectAcl
    PutObjectTagging PutObjectRetention PutObjectLegalHold DeleteObject DeleteObjectVersion
    DeleteObjectTagging AbortMultipartUpload ListMultipartUploadParts ListBucket ListBucketVersions
    ListBucketMultipartUploads DeleteBucket DeleteBucketPolicy DeleteBucketWebsite GetBucketLocation
"""
_SETTING_ACTIONS = """
    BucketAcl BucketCORS BucketPolicy BucketTagging BucketVersioning BucketWebsite
    BucketOwnershipControls BucketPublicAccessBlock BucketObjectLockConfiguration
    EncryptionConfiguration LifecycleConfiguration
"""
_ALL_ACTIONS = [*_ACTIONS.split(), *map("".join, product(("Get", "Put"), _SETTING_ACTIONS.split()))]
_WILDCARDS = ("Get*", "Put*", "List*", "*Object", "?etObject*")
_FILES = ("*", "doc", "d?c", "dir/*", "${aws:username}/*")
_CONDITIONS = (
    (("IpAddress", "NotIpAddress"), "aws:SourceIp", ("127.0.0.0/8", "192.0.2.0/24")),
    (("Bool", "BoolIfExists"), "aws:SecureTransport", ("true", "false")),
    (("DateLessThan", "DateGreaterThanIfExists"), "aws:TokenIssueTime", ("2999-01-01T00:00:00Z",)),
    (("StringEquals", "StringNotEquals"), "aws:PrincipalType", ("User", "AssumedRole")),
    (("StringEqualsIgnoreCase", "StringNotLike"), "aws:username", (BUCKET, "other")),
    (("StringEquals", "StringNotEqualsIfExists"), "s3:authType", ("REST-HEADER",)),
    (("StringLike", "StringLikeIfExists", "StringNotLike"), "s3:prefix", ("d*", "")),
    (("NumericLessThan", "NumericGreaterThanEquals"), "s3:max-keys", ("10", "11")),
    (("StringEquals", "StringNotEquals"), "s3:ExistingObjectTag/keep", ("yes", "no")),
    (("ForAllValues:StringLike", "ForAnyValue:StringLike"), "s3:RequestObjectTagKeys", ("k*",)),
    (("Null",), "s3:x-amz-copy-source", ("true", "false")),
)
"""Condition keys, each between the operators and the values to draw from."""


def run_policies(node: Node) -> dict[str, Outcome]:
    make_key(node, "other")
    callers = [*list_callers(["dir/"]), *_draw_callers(Random(SEED))]
    uploads = allow("PutObject", f"{BUCKET}/*") | {"Principal": {"AWS": BUCKET}}
    callers.append(("key that the bucket policy lets upload", Caller(bucket_policy=[uploads])))
    return {
        case: _run_case(node, f"case-{number}", caller)
        for number, (case, caller) in enumerate(callers)
    }


def _draw_callers(random: Random) -> Iterator[tuple[str, Caller]]:
    policies = [*_split_actions(random)]
    policies += ([_draw_statement(random) for _ in range(n)] for n in _STATEMENT_COUNTS * 4)
    for policy in policies:
        place = random.choice(("key_policy", "bucket_policy", "session_policy"))
        is_session = place == "session_policy" or random.random() < 0.25
        kind = "session" if is_session else "key"
        grants = [{"right": "owner"}] if place == "session_policy" else []
        principal = {"Principal": {"AWS": BUCKET}} if place == "bucket_policy" else {}
        caller = Caller(kind, grants, **{place: [each | principal for each in policy]})
        text = re.sub(r'"|arn:aws:s3:::|s3:', "", json.dumps(policy))
        yield f"{kind} with {place} {text}", caller


def _split_actions(random: Random) -> Iterator[list[dict[str, Any]]]:
    """For any two actions, yield a policy that omits only the first, and one that denies it."""
    actions = random.sample(_ALL_ACTIONS, len(_ALL_ACTIONS))
    resources = (BUCKET, f"{BUCKET}/*")
    for bit, value in product(range(len(actions).bit_length()), (0, 1)):
        half = " ".join(name for number, name in enumerate(actions) if number >> bit & 1 == value)
        yield [allow(half, *resources)]
        yield [allow("*", "*"), deny(half, *resources)]


def _draw_statement(random: Random) -> dict[str, Any]:
    actions = " ".join([random.choice(_WILDCARDS), *random.sample(_ALL_ACTIONS, 3)])
    statement = allow(actions, BUCKET, f"{BUCKET}/{random.choice(_FILES)}")
    if random.random() < 0.25:
        statement["Effect"] = "Deny"
    elif random.random() < 0.3:
        statement["NotAction"] = statement.pop("Action")
    if random.random() < 0.1:
        statement["NotResource"] = statement.pop("Resource")
    if random.random() < 0.7:
        operators, key, values = random.choice(_CONDITIONS)
        statement["Condition"] = {random.choice(operators): {key: random.choice(values)}}
    return statement


def _run_case(node: Node, bucket: str, caller: Caller) -> Outcome:
    upload = _fill_bucket(node, bucket)
    key = caller.admit(node, bucket)
    statuses = {}
    for operation in sorted(_REQUESTS, key=_rank_operation):
        answer = node.send(address(_REQUESTS[operation], bucket, upload), key)
        # A batch reports its refusals in a response with status 200.
        statuses[operation] = 403 if b">AccessDenied<" in answer.body else answer.status
        if answer.status < 300 and re.fullmatch("(?!Get).*[Pp]olicy", operation):
            set_bucket_policy(node, bucket, caller.bucket_policy)
    return Outcome(True, 0, statuses)


def _rank_operation(operation: str) -> list[bool]:
    return [bool(re.fullmatch(pattern, operation)) for pattern in reversed(_LAST)]


def _fill_bucket(node: Node, bucket: str) -> str:
    """Create a bucket with files. Return the ID of an incomplete upload."""
    node.require(s3_request("CreateBucket", Bucket=bucket))
    for name in ("doc", "dir/source"):
        node.require(
            s3_request("PutObject", Bucket=bucket, Key=name, Body=b"old", Tagging="keep=yes")
        )
    begun = node.require(s3_request("CreateMultipartUpload", Bucket=bucket))
    return re.findall("<UploadId>(.*?)<", begun.body.decode())[0]
