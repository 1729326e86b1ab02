"""Version attributes that affect how records merge (`dynamo.kernel.model.record`)."""

SETTLED = "settled"
"""Flags a tombstone once no node stores anything older. It then loses every merge, so replicas can
purge it independently."""

REMOVED = "removed"
"""The attribute that flags an individually deleted version (`Version.removal`). Its text is the
author, if known. It also prefixes the attributes that record which locks the delete observed."""

LOCKS = ("legal-hold", "retention")
"""The object lock attributes, which protect a version from deletion."""

LEGAL_HOLD, RETENTION = LOCKS

_COMPLIANCE_STAMP = 1 << 60
"""A timestamp in the 26th century, above any real one."""


def min_attribute_stamp(name: str, text: str) -> int:
    """Return the minimum timestamp for an attribute value.

    Concurrent retention changes merge by timestamp. `COMPLIANCE` mode must win, and so must its
    later date, so it gets an artificially high timestamp that grows with the date.
    """
    mode, _, until = text.partition(" ")
    if name != RETENTION or mode != "COMPLIANCE":
        return 0
    return _COMPLIANCE_STAMP + int(until)
