"""The notes of a version that decide how records merge (`dynamo.kernel.model.record`)."""

from __future__ import annotations

SETTLED = "settled"
"""Name of the note on a deleted version of which nothing older is left anywhere. It then loses to
all other versions, so it does no harm if only some owners purge it."""

REMOVED = "removed"
"""Name of the note on a version that was deleted by itself (`Version.removal`). With the name of a
lock behind it, it is the name of the note that tells which state of this lock was seen."""

LOCKS = ("legal-hold", "retention")
"""Names of the notes that can protect a version from being deleted
(`dynamo.features.object_lock.rules`)."""

LEGAL_HOLD, RETENTION = LOCKS

_COMPLIANCE_STAMP = 1 << 60
"""A stamp of the 26th century."""


def least_stamp(name: str, text: str) -> int:
    """Return the lowest stamp that a note with this name and text may have.

    Two clients may change the retention of a version at the same time, each allowed by the state
    that it has read. The note with the higher stamp stays. So the mode `COMPLIANCE` gets a very
    high one, and a later date a higher one. Only a client that has seen it can replace it.
    """
    mode, _, until = text.partition(" ")
    if name != RETENTION or mode != "COMPLIANCE":
        return 0
    return _COMPLIANCE_STAMP + int(until)
