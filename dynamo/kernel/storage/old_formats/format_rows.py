"""The keys in `meta` that begin with `format`, other than `format N`.

A *barrier* is a format number with leading zeros. Releases that predate it take it for a format
that they cannot read, and refuse the store. Later ones skip it.
"""

UNNUMBERED_ROW = b"format"
"""The row of format 1, which the first release wrote."""

BARRIER = b"format 00009"
"""Locks out the releases before 0.7.0, which would delete the chunks of set-aside files.

Every store gets it. Releases 0.7.0 to 0.13.0 write it for an evicted member, and delete it when
none is left. Nothing can lock these out.
"""

BARRIERS = (
    b"format 05",  # A host has several members.
    b"format 09",  # A bucket is retained or undeleted. The rows `retaining:NAME` list them.
    b"format 009",  # A ring balances fragments.
    b"format 0009",  # Files are set aside.
    BARRIER,
)
"""All that releases up to 0.13.0 have written. Unless skipped, most would read as format 9."""

FIRST_PACKED_FORMAT = 3
"""Stores of a lower format are marked as soon as they are opened, before any record is packed."""

UNSEALED_STORE = (
    "The data directory was written by a development build from before the first release, and "
    "cannot be read. Start that build and copy its files to a new cluster. "
    "The data is unchanged."
)
"""The error for a store that has neither a format row nor checksums."""


def normalize_row(row: bytes) -> bytes | None:
    """Return a format row as `format N`, or None for a barrier."""
    if row in BARRIERS:
        return None
    return b"format 1" if row == UNNUMBERED_ROW else row
