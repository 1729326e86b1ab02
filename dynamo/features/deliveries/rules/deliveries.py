"""Deliveries: what is sent where, which member sends it, and how far it has come.

A *target* is a webhook or another store that an operator has allowed. A *delivery* sends
the changes of one bucket to one target.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Literal

import msgspec

Kind = Literal["webhook", "copy"]


BEHIND_S = 10.0
"""A delivery that is further behind is of interest to all members."""

KEYS_SHOWN = 5
"""Files that the state of a delivery names as examples."""

GAP_SHOWN_MS = 86_400_000
"""The time for which a gap, or a loss of copies, is of interest to all members."""


class Delivery(msgspec.Struct, frozen=True, kw_only=True):
    """The order to send the changes of a bucket to a target, as the bucket's documents give it."""

    kind: Kind
    target: str
    """The name that the operator has given to the target."""

    title: str = ""
    """The name under which people know the target, if that is another one."""

    id: str
    """Names the stored progress among those of the bucket and the kind. A delivery with a new id
    begins at `start`. So the id must change with `target`, `prefix` and `with_minor`."""

    start: str
    """The position in the feed at which the delivery begins."""

    created_ms: int
    """The time of the order, in milliseconds since the epoch."""

    prefix: str = ""
    with_minor: bool = False
    """This and `prefix` are the arguments of `Feed.read`."""

    rules: str = ""
    """All else that the kind needs to know. If it changes, a new sender goes on from there."""


class DeliveryStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a delivery, as people see it. Times are milliseconds since the epoch, or 0."""

    bucket: str
    kind: Kind
    target: str
    id: str

    title: str = ""
    """The name under which people know the target. If it is empty, they are shown `target`."""

    state: Literal["current", "sending", "failing", "unserved", "unknown"]
    """`current`: nothing waits. `failing`: the last try has failed. `unserved`: no member that is
    up has the target in its configuration. `unknown`: the member that sends has not answered."""

    address: str = ""
    """The address of the target, without secrets."""

    member: str = ""
    """The member that sends."""

    waiting: int = 0
    """Changes that were read from the feed, and that the target has not accepted yet."""

    has_more: bool = False
    """True if more changes wait in the feed, which nobody has counted."""

    behind_s: float = 0.0
    """The age of the oldest change that waits."""

    sent: int = 0
    """Changes that the target has accepted."""

    failed: int = 0
    """Tries that have failed."""

    last_success_ms: int = 0
    failing_since_ms: int = 0
    """The first failure since the last success, 0 unless the state is `failing`."""

    last_error: str = ""
    """A sentence about the last failure. It stays after a success."""

    last_error_ms: int = 0

    is_unreadable: bool = False
    """True if the delivery fails because this cluster cannot read the bucket's feed."""

    refused: int = 0
    """Files that have failed again and again. They are still tried, and the others pass them."""

    refused_keys: tuple[str, ...] = ()
    """The first few of these files."""

    gap_ms: int = 0
    """The last time when the feed no longer had the position. All files that had changed were sent
    then, but the target may have missed deletes."""

    has_more_refused: bool = False
    """True if more files are refused than a mirror counts. Its audit finds them again."""

    mirror: str = ""
    """The id of the mirror, "" for a webhook."""

    held: int = 0
    """Files whose copies may be the last ones. The mirror leaves them until somebody decides. Its
    state is `failing` meanwhile, even if `failing_since_ms` is 0."""

    held_keys: tuple[str, ...] = ()
    """The first few of these files."""

    has_more_held: bool = False
    """True if there may be more of them."""

    is_stopped: bool = False
    """True if this side has lost some of them. The mirror then replaces and deletes no copy."""

    missed_ms: int = 0
    """The last time when the other store lacked copies that it had got. They are sent again."""

    omissions: tuple[str, ...] = ()
    """The things that some copies lack, because the other store does not keep them."""


def is_troubled(status: DeliveryStatus, now_ms: int) -> bool:
    """Return True if somebody may have to look after a delivery."""
    gap_ms = max(status.gap_ms, status.missed_ms)
    has_gap = bool(gap_ms) and now_ms - gap_ms < GAP_SHOWN_MS
    return status.state == "failing" or status.behind_s > BEHIND_S or status.refused > 0 or has_gap


def sending_order(members: Sequence[str], bucket_id: bytes, delivery: Delivery) -> list[str]:
    """Return the members in the order in which they take a delivery. All nodes get the same."""
    names = sorted(members)
    digest = blake2b(bucket_id + f"{delivery.kind}/{delivery.id}".encode(), digest_size=4).digest()
    first = int.from_bytes(digest) % max(1, len(names))
    return names[first:] + names[:first]
