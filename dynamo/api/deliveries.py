"""The status of webhooks and mirrors."""

from typing import Literal

import msgspec

from .route import route

Kind = Literal["webhook", "copy"]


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


class Deliveries(msgspec.Struct):
    """The state of each webhook and mirror."""

    deliveries: list[DeliveryStatus]


@route("GET", "/v1/deliveries")
def list_all_deliveries() -> Deliveries:
    """Get the state of the webhooks and mirrors of all buckets."""


@route("GET", "/v1/buckets/<bucket>/deliveries")
def list_deliveries(bucket: str) -> Deliveries:
    """Get the state of the webhooks and mirrors of a bucket."""
