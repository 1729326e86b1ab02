"""The configuration, status and member assignment of deliveries.

A *delivery* sends one bucket's changes to one *target*: a webhook or a mirror's remote.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Literal

import msgspec

Kind = Literal["webhook", "copy"]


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


class DeliveryStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a webhook or mirror. Times are Unix milliseconds, or 0."""

    bucket: str
    kind: Kind
    target: str
    id: str

    title: str = ""
    """The target's display name. If empty, use `target`."""

    state: Literal["current", "sending", "failing", "unserved", "unknown"]
    """`current`: no backlog. `failing`: the last attempt failed. `unserved`: no live member has the
    target configured. `unknown`: the assigned member did not respond."""

    address: str = ""
    """The address of the target, without secrets."""

    member: str = ""
    """The member that runs this delivery."""

    waiting: int = 0
    """Number of changes read from the feed but not yet delivered."""

    has_more: bool = False
    """True if the feed has further changes that `waiting` does not include."""

    behind_s: float = 0.0
    """Age of the oldest undelivered change, in seconds."""

    sent: int = 0
    """Number of delivered changes."""

    failed: int = 0
    """Number of failed attempts."""

    last_success_ms: int = 0
    failing_since_ms: int = 0
    """Time of the first failure since the last success, or 0 unless the state is `failing`."""

    last_error: str = ""
    """The last error message. A success does not clear it."""

    last_error_ms: int = 0

    is_unreadable: bool = False
    """True if the delivery fails because this cluster cannot read the bucket's feed."""

    refused: int = 0
    """Number of repeatedly rejected files. They are still retried, and do not block others."""

    refused_keys: tuple[str, ...] = ()
    """Example keys of rejected files."""

    gap_ms: int = 0
    """When the target was last found to have possibly missed deletes. For a webhook, when the feed
    position last expired. For a mirror, 0 once the gap is closed. Until then its state is
    `failing` instead of `current`, even if `failing_since_ms` is 0."""

    has_more_refused: bool = False
    """True if more files were rejected than `refused` counts. The mirror's audit retries them."""

    mirror: str = ""
    """The id of the mirror, "" for a webhook."""

    held: int = 0
    """Number of files skipped until an operator decides, because the target may have the last copy.
    Meanwhile the state is `failing`, even if `failing_since_ms` is 0."""

    held_keys: tuple[str, ...] = ()
    """Example keys of the files counted in `held`."""

    has_more_held: bool = False
    """True if `held` may be an undercount."""

    is_stopped: bool = False
    """True if the source has lost files. The mirror then overwrites and deletes nothing."""

    missed_ms: int = 0
    """When replicated files were last found missing on the target. They are sent again."""

    omissions: tuple[str, ...] = ()
    """Kinds of metadata that some copies lack, because the target does not support them."""

    gap_keys: tuple[str, ...] = ()
    """Example keys that a mirror's target still has, although the source may have deleted them."""

    waiting_deletes: int = 0
    """Number of deletes that a mirror holds back until earlier writes are copied."""

    deletes_wait_for: tuple[str, ...] = ()
    """Examples of the unreadable files that hold those deletes back, as `KEY` or
    `KEY (version ID)`."""

    was_down: bool = False
    """True if the last failure was that of the connection or of the whole target. The target may
    then never have seen the files in `refused`."""

    target_has_mirrors: bool = False
    """True if a mirror's target bucket is known to have mirrors of its own, as in a pair."""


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
