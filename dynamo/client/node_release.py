"""Refuses a node whose release is not supported, since it might misread a request.

Only the responses from which a command learns the members are checked, so this costs no request.
"""

import re
from collections.abc import Mapping
from typing import Any

from dynamo.client.failure import Failure
from dynamo.text.phrases import escape_control_chars
from dynamo.text.releases import OLDEST_RELEASE, release_sort_key

RELEASE_ADVICE = f"Check that the node runs release {OLDEST_RELEASE} or later."

_BUCKET_CHANGE = re.compile(r"PATCH /v1/buckets/[^/]+|DELETE /v1/buckets/[^/]+\?recursive=true")


class UnsupportedRelease(Failure):
    """The node at `address` predates `OLDEST_RELEASE`. `release` is "" if unknown."""

    def __init__(self, address: str, release: str = "") -> None:
        label = f"release {escape_control_chars(release)}" if release else "an unsupported release"
        super().__init__(
            f"{address} runs {label}, and this command needs {OLDEST_RELEASE} or later. Upgrade "
            "the node, or use the command of its release.",
            ends_all=True,
        )


def check_cluster_release(address: str, cluster: Mapping[str, Any]) -> None:
    """Check the node that has sent this response of `GET /v1/cluster`."""
    for member in cluster["members"]:
        # A node that has announced its stop no longer reports its release.
        if member["name"] == cluster["node"] and member["liveness"] != "left":
            release = member.get("version") or ""
            if release_sort_key(release) < release_sort_key(OLDEST_RELEASE):
                raise UnsupportedRelease(address, release)


def check_bucket_release(address: str, request_line: str, failure: Failure) -> None:
    """Check the node that has refused a request, given as "METHOD TARGET"."""
    is_unknown = failure.code in ("method_not_allowed", "bad_parameter")
    if is_unknown and _BUCKET_CHANGE.fullmatch(request_line):
        raise Failure(
            f"{address} runs an older release, which changes and deletes buckets in another way. "
            "The bucket is unchanged. Upgrade the node, or use the client of its release.",
            ends_all=True,
        )


def check_access_release(address: str, access: Mapping[str, Any]) -> None:
    """Check the node that has sent this response of `GET /v1/access`.

    A key cannot see the release. A node that passes refuses each parameter that it does not know.
    """
    if access.get("key") and "may_create_buckets" not in access:
        raise UnsupportedRelease(address)


def lacks_observers(release: str) -> bool:
    """Return True if a release is known, and has no keys with `--observe`."""
    return bool(release) and release_sort_key(release) <= release_sort_key(OLDEST_RELEASE)
