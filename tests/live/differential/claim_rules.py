"""Policy statements that use a claim in every way. Each guards a bucket of its own."""

from collections.abc import Iterator
from itertools import product
from random import Random
from typing import Any

from tests.features.access.policies import allow, document
from tests.live.differential.callers import make_key, set_bucket_policy
from tests.live.differential.node import SEED, Node, api_request
from tests.live.differential.operations import s3_request

CLAIMS = ("groups", "email", "preferred_username", "scope")
ROLE = "staff"
NAMED = "named"
"""The value of a claim that the statements and trust rules name."""

_CONDITIONS = {
    "StringEquals": NAMED,
    "StringNotEquals": NAMED,
    "StringEqualsIgnoreCase": NAMED.upper(),
    "ForAnyValue:StringLike": f"{NAMED[:3]}*",
    "ForAllValues:StringEquals": NAMED,
    "StringNotLike": f"{NAMED[:3]}*",
    "Null": "true",
}
_RULES = [*product(("Allow", "Deny"), ("variable", *_CONDITIONS))]


def install_rules(node: Node, issuer: str) -> None:
    """Let everybody act as `ROLE`, and those with the named value as the key of that claim."""
    random = Random(SEED)
    for key_id, claims in {ROLE: {"tid": "acme"}, **{n: {n: NAMED} for n in CLAIMS}}.items():
        make_key(node, key_id)
        rule = {"issuer": issuer, "key_id": key_id, "claims": claims}
        node.administer("POST /v1/trust-rules", rule)
    key_policy = []
    for claim in CLAIMS:
        for bucket, effect, use in _list_rules(claim):
            node.require(s3_request("CreateBucket", Bucket=bucket))
            node.require(s3_request("PutObject", Bucket=bucket, Key=f"{NAMED}/doc", Body=b"text"))
            key = f"{random.choice(('jwt', issuer))}:{claim}"
            statements = _build_statements(bucket, effect, use, key)
            # In the key's policy, an unknown variable would extend a Deny to the other buckets.
            if (effect, use) != ("Deny", "variable") and random.random() < 0.5:
                key_policy += statements
            else:
                principal = {"Principal": {"AWS": ROLE}}
                set_bucket_policy(node, bucket, [each | principal for each in statements])
    node.administer(f"PUT /v1/keys/{ROLE}/policy", document(*key_policy))


def try_rules(node: Node, claim: str, session: str) -> dict[str, int]:
    """Return the status of a download under each statement that uses this claim."""
    statuses = {}
    for bucket, effect, use in _list_rules(claim):
        request = api_request(f"GET /v1/buckets/{bucket}/objects/{NAMED}/doc")
        statuses[f"{effect} {use}"] = node.send(request, session).status
    return statuses


def _list_rules(claim: str) -> Iterator[tuple[str, str, str]]:
    for number, (effect, use) in enumerate(_RULES):
        yield f"rule-{CLAIMS.index(claim)}-{number}", effect, use


def _build_statements(bucket: str, effect: str, use: str, key: str) -> list[dict[str, Any]]:
    everything = allow("GetObject", f"{bucket}/*")
    if use == "variable":
        statement = allow("GetObject", f"{bucket}/${{{key}}}/*")
    else:
        statement = everything | {"Condition": {use: {key: _CONDITIONS[use]}}}
    return [statement] if effect == "Allow" else [everything, statement | {"Effect": "Deny"}]
