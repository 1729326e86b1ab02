"""Identifies the ring members that run the first release."""

from __future__ import annotations

from dynamo.kernel.interfaces import SupportedVersions
from dynamo.kernel.wire.protocol import FORWARDED_WRITES, RESERVED_DOTS


def first_release_members(protocol: SupportedVersions) -> list[str]:
    if protocol.all_support(RESERVED_DOTS):
        return []
    older_members = protocol.members_before(RESERVED_DOTS)
    return [name for name in older_members if protocol.version_of(name) == FORWARDED_WRITES]
