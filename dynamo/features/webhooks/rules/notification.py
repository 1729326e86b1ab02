"""Bucket notification rules and S3 event names."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Literal
from urllib.parse import unquote_plus

import msgspec

from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.kernel.model.formats.metadata import UPLOADED_META
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

PUT = "ObjectCreated:Put"
MULTIPART = "ObjectCreated:CompleteMultipartUpload"
DELETE = "ObjectRemoved:Delete"
DELETE_MARKER = "ObjectRemoved:DeleteMarkerCreated"
POST = "ObjectCreated:Post"
COPY = "ObjectCreated:Copy"
EXPIRIES = {
    DELETE: "LifecycleExpiration:Delete",
    DELETE_MARKER: "LifecycleExpiration:DeleteMarkerCreated",
}
EVENTS = (PUT, POST, COPY, MULTIPART, DELETE, DELETE_MARKER, *EXPIRIES.values())

RULES_MAX = 100
"""Maximum notification rules per bucket."""

MADE_BY = "::made-by"
"""Metadata key that records creation by `Copy` or `Post`. Set only in buckets with webhooks."""


class EventRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One entry of S3's `NotificationConfiguration`: which events go to which webhook."""

    id: str
    form: Literal["Queue", "Topic", "CloudFunction"]
    """The destination element that the client used. All three are equivalent."""

    arn: str
    events: tuple[str, ...]
    """Names such as `s3:ObjectCreated:*`."""

    prefix: str = ""
    suffix: str = ""
    """Key suffix filter. It matches both URL-decoded (as on AWS) and literally (as on MinIO)."""

    @property
    def target(self) -> str:
        """The name of the webhook."""
        return self.arn.split(":")[4]

    def matches_event(self, event: str) -> bool:
        """Return True if the rule subscribes to this event."""
        return f"s3:{event}" in self.events or f"s3:{event.partition(':')[0]}:*" in self.events

    def matches_key(self, key: str) -> bool:
        """Return True if a key matches the prefix and suffix filters."""
        return key.startswith(_filter_spellings(self.prefix)) and key.endswith(
            _filter_spellings(self.suffix)
        )


@lru_cache(maxsize=4096)
def _filter_spellings(text: str) -> tuple[str, str]:
    return text, unquote_plus(text)


class WebhookStart(msgspec.Struct, frozen=True):
    """The feed position at which a webhook starts. See `Delivery` for the fields."""

    id: str
    position: str
    created_ms: int


class Notification(msgspec.Struct, frozen=True):
    """A bucket's stored notification configuration."""

    rules: tuple[EventRule, ...] = ()
    starts: dict[str, WebhookStart] = {}
    """The start position of each webhook. All rules for a webhook share one delivery."""

    @classmethod
    def decode(cls, text: str) -> Notification:
        return msgspec.json.decode(text, type=cls) if text else cls()

    def encode(self) -> str:
        return msgspec.json.encode(self).decode() if self.rules else ""

    def with_rules(self, rules: Sequence[EventRule], start: WebhookStart) -> Notification:
        """Replace the rules. Existing webhooks keep their position, and new ones use `start`."""
        starts = {rule.target: self.starts.get(rule.target, start) for rule in rules}
        return Notification(tuple(rules), starts)

    def list_deliveries(self) -> Iterator[Delivery]:
        """Yield one delivery for each webhook. Its `rules` are a list of `EventRule` in JSON."""
        for target, start in self.starts.items():
            rules = [rule for rule in self.rules if rule.target == target]
            yield Delivery(
                kind="webhook",
                target=target,
                id=f"{target}-{start.id}",
                start=start.position,
                created_ms=start.created_ms,
                rules=msgspec.json.encode(rules).decode(),
            )


def event_name(change: Change) -> str:
    """Return the S3 event name for a change."""
    version = change.version
    if change.event == "deleted" or version is None:
        return DELETE_MARKER if version is not None and change.version_id else DELETE
    return _creation_event_name(version)


def encode_upload_event(version: Version) -> str:
    """Return "EVENT TIME_MS" for the upload that created a version's content."""
    return (
        version.meta.get(UPLOADED_META)
        or f"{_creation_event_name(version)} {wall_ms_of(version.stamp)}"
    )


def coalesced_event_name(change: Change) -> str:
    """Return the upload event that was coalesced into this change, or "".

    Filesystem clients copy each new file in place to set metadata, often before the feed has
    reported the upload.
    """
    upload = "" if change.version is None else change.version.meta.get(UPLOADED_META, "")
    event, _, time_ms = upload.partition(" ")
    return event if time_ms.isdecimal() and int(time_ms) >= change.unread_ms else ""


def _creation_event_name(version: Version) -> str:
    if operation := version.meta.get(MADE_BY):
        return f"ObjectCreated:{operation}"
    return MULTIPART if "-" in version.etag else PUT
