"""Keeps `cp --no-clobber` from replacing a file that appears after the target was listed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dynamo.cli.copying.stored_files import MAJORITY_READ
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath

EXISTS_CODES = ("file_exists", "precondition_failed")
_IF_ABSENT = {"If-None-Match": "*"}


def make_creation_headers(
    client: NodeClient, bucket: Mapping[str, Any], target: StoredPath
) -> dict[str, str]:
    """Return the best protection that the bucket offers. Raise `Failure` if the file exists.

    A node refuses a condition that it cannot enforce, so that also suits an unknown bucket.
    """
    if not bucket or (bucket["conflicts"], bucket["quorum"]) == ("latest", "strict"):
        return dict(_IF_ABSENT)
    url = target.url_with(**MAJORITY_READ)
    response = client.request("GET", url, headers=_IF_ABSENT, accept=(404,))
    if response.status != 404:
        raise Failure(f"{target} exists.", code="file_exists")
    # With this context, a file that appears meanwhile becomes a sibling.
    context = response.headers["X-Dynamo-Context"]
    return {"X-Dynamo-Context": context} if context else {}
