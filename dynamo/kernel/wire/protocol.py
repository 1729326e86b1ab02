"""Inter-node protocol versions, and how a node advertises its own.

Each change that the last release would misread gets a new number. CONTRIBUTING.md explains how.
Guard a feature with a constant that is named after it, and delete both when `OLDEST` reaches it.
"""

import re

from dynamo.text.releases import OLDEST_RELEASE

UNKNOWN = 0
"""Placeholder for a member that has not advertised its protocol version yet."""

OLDEST = 15
"""The protocol version of `OLDEST_RELEASE`, the oldest with which this one shares a cluster."""

NEWEST = 16
"""The protocol version of this release."""

UNVERSIONED = 2
"""The newest protocol version that a member may speak if its gossip names none."""

SPEAKS = (OLDEST, NEWEST)
"""The oldest and newest protocol version that this release supports."""

UPGRADE_ADVICE = (
    "Either stop every node that has the older release, upgrade it and start it again, or upgrade "
    f"node by node, with all nodes on {OLDEST_RELEASE} first."
)

_VERSION_PATTERN = re.compile(rb"v(\d{1,9});")


def encode_version(newest: int) -> bytes:
    """Encode a node's newest protocol version for gossip (`MemberRecord.meta`)."""
    return b"v%d;" % newest


def decode_version(meta: bytes) -> int:
    """Extract a member's newest protocol version from gossip."""
    match = _VERSION_PATTERN.search(meta)
    return int(match[1]) if match else UNVERSIONED
