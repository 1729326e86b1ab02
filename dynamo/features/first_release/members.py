"""Tells which members run the first release."""

from __future__ import annotations

from dynamo.kernel.interfaces import SpokenVersions
from dynamo.kernel.wire.protocol import FORWARDED_WRITES, RESERVED_DOTS


def first_release_members(protocol: SpokenVersions) -> list[str]:
    """Return the names of the members of the ring that run the first release."""
    if protocol.all_speak(RESERVED_DOTS):
        return []
    older = protocol.members_before(RESERVED_DOTS)
    return [name for name in older if protocol.version_of(name) == FORWARDED_WRITES]
