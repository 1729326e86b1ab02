"""Refuses a node whose release is not supported, since it might misread a request.

Only the response from which a command learns the members is checked, so this costs no request.
"""

from collections.abc import Mapping
from typing import Any

from ..text.phrases import escape_control_chars
from ..text.releases import OLDEST_RELEASE, release_sort_key
from .failure import Failure

RELEASE_ADVICE = "If the node runs an older release than this program, upgrade it."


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
