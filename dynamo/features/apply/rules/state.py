"""The state of a cluster's buckets and keys, in the forms of the REST API."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import attrs

from dynamo.features.apply.rules.declaration import ALL_BUCKETS, Grant

Json = Mapping[str, Any]


@attrs.frozen
class State:
    """What the cluster has of the things that a declaration names."""

    buckets: Mapping[str, Json]
    """The properties, settings and code of each existing bucket."""

    keys: Mapping[str, Json]
    deleted_buckets: Collection[str] = ()
    key_refusals: Mapping[str, str] = attrs.field(factory=dict)
    """The API's error code for each declared key that cannot have its declared secret."""

    creators: Mapping[str, str] = attrs.field(factory=dict)
    """The key that has created a bucket, for those whose ownership the file would remove."""


def list_grants(key: Json) -> list[Grant]:
    """Return the grants of a key in the API's form, including the ownership of a creator."""
    rights = (*key.get("rights", ()), *key.get("in_all_buckets", ()))
    return [Grant(r["right"], r.get("bucket", ALL_BUCKETS), r["prefix"] or "") for r in rights]
