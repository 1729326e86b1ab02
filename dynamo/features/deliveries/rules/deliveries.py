"""The configuration, status and member assignment of deliveries.

A *delivery* sends one bucket's changes to one *target*: a webhook or a mirror's remote.
"""

from collections.abc import Sequence
from hashlib import blake2b

import msgspec

from dynamo.api.deliveries import DeliveryStatus, Kind

BEHIND_S = 10.0
"""Lag above which a delivery's status is shared with other members."""

EXAMPLE_KEYS_MAX = 5
"""Maximum example keys in a delivery status."""

GAP_WARNING_MS = 86_400_000
"""How long the status warns of an expired feed position or of files lost on the target."""


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration for sending one bucket's changes to one target."""

    kind: Kind
    target: str
    """The name of the webhook or remote."""

    title: str = ""
    """The target's display name, if different."""

    id: str
    """The checkpoint id, unique per bucket and kind. A new id restarts at `start`, and is required
    when `target`, `prefix` or `with_minor` changes."""

    start: str
    """The position in the feed at which the delivery begins."""

    created_ms: int
    """Creation time, in Unix milliseconds."""

    prefix: str = ""
    with_minor: bool = False
    """True to also deliver minor changes, such as tag updates."""

    rules: str = ""
    """Opaque sender configuration. A change restarts the sender from the same checkpoint."""


def is_troubled(status: DeliveryStatus, now_ms: int) -> bool:
    """Return True if a delivery may need an operator's attention."""
    gap_ms = max(status.gap_ms, status.missed_ms)
    has_gap = bool(gap_ms) and now_ms - gap_ms < GAP_WARNING_MS
    return status.state == "failing" or status.behind_s > BEHIND_S or status.refused > 0 or has_gap


def rank_members(members: Sequence[str], bucket_id: bytes, delivery: Delivery) -> list[str]:
    """Rank the members that may run a delivery. All nodes compute the same order."""
    names = sorted(members)
    digest = blake2b(bucket_id + f"{delivery.kind}/{delivery.id}".encode(), digest_size=4).digest()
    offset = int.from_bytes(digest) % max(1, len(names))
    return names[offset:] + names[:offset]
