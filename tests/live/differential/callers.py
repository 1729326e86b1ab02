"""The kinds of access keys and other callers, and how a node gets them."""

import json
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Any, Literal
from urllib.parse import urlencode
from xml.etree import ElementTree

import attrs

from tests.features.access.policies import allow, deny, document
from tests.live.differential.node import (
    ADMIN_TOKEN,
    ROOT_KEY,
    SECRET,
    ClientRequest,
    Node,
    api_request,
)
from tests.live.differential.operations import BUCKET, s3_request

Statements = Sequence[dict[str, Any]]

_ACTIONS = {
    "get": "GetObject*",
    "put": "PutObject",
    "delete": "DeleteObject",
    "list": "ListBucket*",
}


@attrs.frozen
class Caller:
    """Somebody who uses one bucket. `BUCKET` stands for its name, and for their key's ID."""

    kind: Literal["key", "session", "creator", "admin", "anonymous", "stranger"] = "key"
    grants: Sequence[dict[str, str]] = ()
    key_policy: Statements = ()
    bucket_policy: Statements = ()
    session_policy: Statements = ()
    public: str = ""

    def admit(self, node: Node, bucket: str) -> str:
        """Store the permissions for an existing bucket. Return the credentials for `Node.send`."""
        key = make_key(node, bucket)
        for grant in self.grants:
            node.administer(f"PUT /v1/buckets/{bucket}/keys/{bucket}", grant)
        if self.public:
            node.require(api_request(f"PATCH /v1/buckets/{bucket}", {"public": self.public}))
        if self.key_policy:
            policy = json.loads(_render_policy(self.key_policy, bucket))
            node.administer(f"PUT /v1/keys/{bucket}/policy", policy)
        if self.bucket_policy:
            set_bucket_policy(node, bucket, self.bucket_policy)
        if self.kind == "session":
            policy = _render_policy(self.session_policy, bucket)
            limits = {"Policy": policy} if self.session_policy else {}
            return read_session(node.require(sts_request("AssumeRole", **limits), key).body)
        others = {"creator": ROOT_KEY, "admin": ADMIN_TOKEN, "anonymous": "", "stranger": f"{key}x"}
        return others.get(self.kind, key)


def list_callers(folders: Sequence[str]) -> Iterator[tuple[str, Caller]]:
    """Yield each kind of caller with its name. Some may use only these folders."""
    for kind in ("creator", "admin", "stranger"):
        yield kind, Caller(kind)
    for public in ("read", "list"):
        yield f"anonymous with public {public}", Caller("anonymous", public=public)
    for right in ("read", "write", "owner"):
        yield f"key with {right} grant", Caller(grants=[{"right": right}])
    for right in ("read", "write"):
        grants = [{"right": right, "prefix": folder} for folder in folders]
        yield f"key with {right} grant in folders", Caller(grants=grants)
    yield "session with owner grant", Caller("session", [{"right": "owner"}])
    for count in range(len(_ACTIONS) + 1):
        for verbs in combinations(_ACTIONS, count):
            policy = [allow(_ACTIONS[verb], BUCKET, f"{BUCKET}/*") for verb in verbs]
            yield f"key that may {'+'.join(verbs) or 'do nothing'}", Caller(key_policy=policy)
    patterns = [f"{folder}*" for folder in folders]
    resources = [f"{BUCKET}/{pattern}" for pattern in patterns]
    listing = {"Condition": {"StringLike": {"s3:prefix": patterns}}}
    policy = [allow("*", *resources), allow("ListBucket*", BUCKET, **listing)]
    yield "key with a policy in folders", Caller(key_policy=policy)
    policy = [allow("*", "*"), deny("GetObject*", *resources), deny("List*", BUCKET, **listing)]
    yield "key that may not see folders", Caller(key_policy=policy)


def make_key(node: Node, key_id: str) -> str:
    node.administer("POST /v1/keys", {"id": key_id, "secret": SECRET})
    return f"{key_id}.{SECRET}"


def set_bucket_policy(node: Node, bucket: str, statements: Statements) -> None:
    if statements:
        policy = _render_policy(statements, bucket)
        node.require(s3_request("PutBucketPolicy", Bucket=bucket, Policy=policy))
    else:
        node.require(s3_request("DeleteBucketPolicy", Bucket=bucket))


def sts_request(action: str, **parameters: str) -> ClientRequest:
    body = urlencode({"Action": action, "Version": "2011-06-15", **parameters}).encode()
    headers = {"content-type": "application/x-www-form-urlencoded"}
    return ClientRequest("POST", "/", headers=headers, body=body)


def read_session(body: bytes) -> str:
    """Return the credentials in a response of STS."""
    root = ElementTree.fromstring(body)
    names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    return ".".join(root.findtext(f".//{{*}}{name}", "") for name in names)


def _render_policy(statements: Statements, bucket: str) -> str:
    return json.dumps(document(*statements)).replace(BUCKET, bucket)
