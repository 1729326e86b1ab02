"""How `/v1` shows what clients without a key may do in a bucket."""

from typing import Literal

import msgspec

Extent = Literal["yes", "in_part", "conditional"]


class AnonymousAccess(msgspec.Struct, frozen=True):
    """What clients without a key may do, by the bucket's `public`, policy and ACL together."""

    activities: dict[str, Extent]
    """Those of `/v1/buckets/{bucket}/access` that may be allowed. `in_part` means for some names
    or actions."""

    summary: str
    """The same in a few words, such as `read; write under a condition`. Empty if there are none."""

    file_acls: bool
    """True if a single file can also be public through its own S3 ACL."""
