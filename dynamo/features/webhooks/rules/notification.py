"""The rules by which a bucket uses webhooks, and the names of events."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Literal
from urllib.parse import unquote_plus

import msgspec

from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

PUT, MULTIPART = "ObjectCreated:Put", "ObjectCreated:CompleteMultipartUpload"
DELETE, DELETE_MARKER = "ObjectRemoved:Delete", "ObjectRemoved:DeleteMarkerCreated"
POST, COPY = "ObjectCreated:Post", "ObjectCreated:Copy"
EXPIRIES = {
    DELETE: "LifecycleExpiration:Delete",
    DELETE_MARKER: "LifecycleExpiration:DeleteMarkerCreated",
}
EVENTS = (PUT, POST, COPY, MULTIPART, DELETE, DELETE_MARKER, *EXPIRIES.values())
"""The names of the events that webhooks get."""

RULES_MAX = 100
"""Rules that one bucket may have."""

MADE_BY = "::made-by"
"""The metadata of a file that S3 has made by `Copy` or `Post`, in a bucket with webhooks."""

UPLOADED = "::uploaded"
"""The metadata of a file that was copied onto itself there. It has the result of `name_upload`."""


class EventRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One entry of S3's `NotificationConfiguration`: which events go to which webhook."""

    id: str
    form: Literal["Queue", "Topic", "CloudFunction"]
    """The name that the client has used for the target. All three mean the same."""

    arn: str
    events: tuple[str, ...]
    """Names such as `s3:ObjectCreated:*`."""

    prefix: str = ""
    suffix: str = ""
    """AWS wants both URL-encoded, and MinIO plain. So a key fits if it fits either reading."""

    @property
    def target(self) -> str:
        """The name of the webhook."""
        return self.arn.split(":")[4]

    def is_for(self, event: str) -> bool:
        """Return True if the rule asks for one of `EVENTS`."""
        return f"s3:{event}" in self.events or f"s3:{event.partition(':')[0]}:*" in self.events

    def has_key(self, key: str) -> bool:
        """Return True if the filter lets a file pass."""
        return key.startswith(_readings(self.prefix)) and key.endswith(_readings(self.suffix))


@lru_cache(maxsize=4096)
def _readings(text: str) -> tuple[str, str]:
    return text, unquote_plus(text)


class WebhookStart(msgspec.Struct, frozen=True):
    """The moment from which a bucket sends to a webhook. The fields are those of `Delivery`."""

    id: str
    position: str
    created_ms: int


class Notification(msgspec.Struct, frozen=True):
    """The content of a bucket's document `NOTIFICATION`."""

    rules: tuple[EventRule, ...] = ()
    starts: dict[str, WebhookStart] = {}
    """The start of each webhook that a rule names. All its rules share one delivery."""

    @classmethod
    def decode(cls, text: str) -> Notification:
        """Return what a document says. A bucket without the document has no rules."""
        return msgspec.json.decode(text, type=cls) if text else cls()

    def encode(self) -> str:
        """Return the text of the document."""
        return msgspec.json.encode(self).decode() if self.rules else ""

    def with_rules(self, rules: Sequence[EventRule], start: WebhookStart) -> Notification:
        """Return the document with other rules. A webhook that stays goes on where it is."""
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


def name_event(change: Change) -> str:
    """Return the one of `EVENTS` that a change is."""
    version = change.version
    if change.event == "deleted" or version is None:
        return DELETE_MARKER if version is not None and change.version_id else DELETE
    return _name_creation(version)


def name_upload(version: Version) -> str:
    """Return the event by which the content of a version has come, a space, and its time in ms."""
    return version.meta.get(UPLOADED) or f"{_name_creation(version)} {wall_ms_of(version.stamp)}"


def name_hidden_event(change: Change) -> str:
    """Return the event of an upload for which a change may stand as well, or "".

    File system clients copy each new file onto itself, to set its metadata. That is often done
    before the feed has shown the upload.
    """
    upload = "" if change.version is None else change.version.meta.get(UPLOADED, "")
    event, _, ms = upload.partition(" ")
    return event if ms.isdecimal() and int(ms) >= change.unread_ms else ""


def _name_creation(version: Version) -> str:
    if made_by := version.meta.get(MADE_BY):
        return f"ObjectCreated:{made_by}"
    return MULTIPART if "-" in version.etag else PUT
