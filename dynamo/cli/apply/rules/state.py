"""The state of a cluster's buckets and keys, in the forms of the REST API."""

from collections.abc import Collection, Mapping
from typing import Any

import attrs

from dynamo.api.apply import AccessSurvey
from dynamo.api.keys import KeyJson
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, Grant
from dynamo.cli.apply.rules.documents import normalize_policy
from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.text.timestamps import timestamp

Json = Mapping[str, Any]

ID_IN_BUCKET = "id_in_bucket"
"""The refusal of an ID that a bucket names, which was restored without that key."""

OPAQUE_POLICY: Json = {
    "Statement": [{"Sid": "ImportedOrRestored", "Effect": "Deny", "Action": "*", "Resource": "*"}]
}
"""Stands for a policy that an import or a restore has composed. It may deny anything."""


@attrs.frozen
class State:
    """What the cluster has of the things that a declaration names."""

    buckets: Mapping[str, Json]
    """The properties, settings and code of each existing bucket."""

    keys: Mapping[str, KeyJson]
    deleted_buckets: Collection[str] = ()
    key_refusals: Mapping[str, str] = attrs.field(factory=dict)
    """The API's error code for each declared key that cannot have its declared secret."""

    creators: Mapping[str, str] = attrs.field(factory=dict)
    """The permanent owner of a bucket, where the file would remove or exclude an ownership."""

    named_keys: Mapping[str, list[str]] = attrs.field(factory=dict)
    """For an entry without a secret whose ID was never used, the other keys with that name.

    An entry with a secret always means its own ID, with which its clients sign.
    """

    survey: AccessSurvey = attrs.field(factory=AccessSurvey)
    returning_keys: Collection[str] = ()
    """The new keys whose IDs are named by restored buckets, each of which the file covers."""

    other_settings: Mapping[str, Json] = attrs.field(factory=dict)
    """The settings of the undeclared buckets in which the file gives a key some rights."""

    is_open: bool = False
    now: float = 0.0
    """Unix time."""

    def has_passed(self, expiry: str | None) -> bool:
        return expiry is not None and expiry <= timestamp(int(self.now * 1000))

    def can_admit_any_key(self, name: str) -> bool:
        """Return False if a bucket certainly refuses a new key that has no permissions."""
        bucket = self.buckets.get(name, {})
        policy = normalize_policy(bucket.get("policy"))
        has_allow = policy and any(s["Effect"] == "Allow" for s in policy["Statement"])
        return bool(has_allow or bucket.get("public") or bucket.get("public_by_policy"))


def has_public_policy(name: str, bucket: Json) -> bool:
    try:
        return bool(bucket.get("policy")) and parse_policy(bucket["policy"], name).is_public
    except PolicyError:
        return False  # With a policy that it cannot read, a node admits no client.


def read_key_policy(key: KeyJson | None) -> Json | None:
    if key is None or not (policy := key.policy):
        return None
    is_composed = policy.minio_user or policy.session or policy.documents.keys() != {""}
    return OPAQUE_POLICY if is_composed else normalize_policy(policy.documents[""])


def list_grants(key: KeyJson | None) -> list[Grant]:
    """Return the grants of a key in the API's form, including the ownership of a creator."""
    if key is None:
        return []
    grants = [Grant(r.right, r.bucket, r.prefix or "") for r in key.rights]
    return grants + [Grant(r.right, ALL_BUCKETS, r.prefix or "") for r in key.in_all_buckets]
