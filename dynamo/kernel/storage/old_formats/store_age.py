"""Infers from missing or outdated rows of `meta` which releases have used a store."""

from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.facts import RELEASE, STORE_EPOCH, read_optional_fact
from dynamo.kernel.wire.protocol import UNKNOWN, UNVERSIONED

_UNNUMBERED_RELEASES = (b"", *(b"0.%d." % minor for minor in range(7)))
_NUMBERED_PROTOCOL = 8


def has_unnumbered_purges(view: View) -> bool:
    """Return True if a store that has an actor was created before 0.7.0, which numbers purges."""
    return read_optional_fact(view, RELEASE)[:4] in _UNNUMBERED_RELEASES


def is_unnumbered_protocol(version: int) -> bool:
    """Return True if a member with this stored protocol version has purged without numbers."""
    return UNKNOWN < version < _NUMBERED_PROTOCOL


def convert_protocol(stored_version: int) -> int:
    """Return a member's protocol version. For releases before 0.2.0, a 0 may be stored."""
    return stored_version or UNVERSIONED


def read_store_epoch(view: View, incarnation: int) -> str:
    """Return the store epoch, or "" if it is missing or may be outdated.

    Releases before 0.5.0 raise the incarnation without updating the row, so another incarnation in
    the row shows that one of them has used the store.
    """
    row = read_optional_fact(view, STORE_EPOCH)
    return row[8:].decode() if row[:8] == incarnation.to_bytes(8) else ""
