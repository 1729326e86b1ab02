"""Changes in the JSON of S3's event messages, version 2.1.

The fields `EventName`, `Key`, `contentType` and `userMetadata` are MinIO's additions, which many
receivers of webhooks read. The feed knows the author of a change, but not its request. So those
fields are empty, or have the unspecified address where parsers demand one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any
from urllib.parse import quote_plus

import msgspec

from dynamo.bounds import BoundedMap
from dynamo.features.feed.rules.changes import Change
from dynamo.features.webhooks.rules.notification import (
    COPY,
    EVENTS,
    EXPIRIES,
    EventRule,
    name_event,
    name_hidden_event,
    name_upload,
)
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.parts import etag_of

_encode = msgspec.json.Encoder().encode
_is_plain = re.compile(r"[A-Za-z0-9_.~/-]*").fullmatch

_SAME = {
    "eventVersion": "2.1",
    "eventSource": "aws:s3",
    "awsRegion": "us-east-1",
    "requestParameters": {"sourceIPAddress": "0.0.0.0"},
    "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
}
"""The fields that all records share."""


UPLOADS_MAX = 10_000


class SentUploads:
    """The last uploads of which a webhook has accepted the event.

    Many receivers copy each new file onto itself. Without this, that copy could bring the upload's
    event again, and so on.
    """

    def __init__(self) -> None:
        self._hashes = BoundedMap[int, None](UPLOADS_MAX)

    def add(self, bucket: str, change: Change) -> None:
        """Remember the upload of a stored file."""
        self._hashes[_hash_upload(bucket, change)] = None

    def has(self, bucket: str, change: Change) -> bool:
        """Return True if the upload of a stored file is remembered."""
        return _hash_upload(bucket, change) in self._hashes


def _hash_upload(bucket: str, change: Change) -> int:
    return hash((bucket, change.key, change.version and name_upload(change.version)))


class EventWriter:
    """Writes the events that some rules of a bucket ask for."""

    def __init__(self, bucket: Bucket, rules: Sequence[EventRule], sent: SentUploads) -> None:
        self._name, self._sent = bucket.name, sent
        self._rules = {event: [rule for rule in rules if rule.is_for(event)] for event in EVENTS}
        about = {
            "name": bucket.name,
            "ownerIdentity": {"principalId": bucket.properties.owner},
            "arn": f"arn:aws:s3:::{bucket.name}",
        }
        # A webhook gets a request for each write, so all that does not change is encoded once.
        self._forms = {
            (event, rule.id): _make_form(event, rule.id, about)
            for event, found in self._rules.items()
            for rule in found
        }

    def is_wanted(self, change: Change) -> bool:
        """Return True if a rule asks for the event of a change."""
        return self._choose(change) is not None

    def note_sent(self, changes: Sequence[Change]) -> None:
        """Note that the webhook has accepted the events of these changes."""
        for change in changes:
            if change.event == "stored" and self._find_rule(COPY, change.key) is None:
                self._sent.add(self._name, change)

    def write(self, changes: Sequence[Change]) -> bytes:
        """Return the body of a request with a record for each wanted change, b"" if none is."""
        wanted = [(each, *chosen) for each in changes if (chosen := self._choose(each))]
        if not wanted:
            return b""
        first, event, _ = wanted[0]
        return b'{"Records":[%b],"EventName":"s3:%b","Key":%b}' % (
            b",".join([self._write_record(*each) for each in wanted]),
            event.encode(),
            _encode(f"{self._name}/{first.key}"),
        )

    def _choose(self, change: Change) -> tuple[str, str] | None:
        """Return the event of a change and the id of the rule that asks for it, or None."""
        event = name_event(change)
        rule_id = self._find_rule(event, change.key)
        if rule_id is None and event == COPY and not self._sent.has(self._name, change):
            event = name_hidden_event(change)
            rule_id = self._find_rule(event, change.key)
        elif rule_id is None and change.is_expired:
            event = EXPIRIES[event]
            rule_id = self._find_rule(event, change.key)
        return None if rule_id is None else (event, rule_id)

    def _find_rule(self, event: str, key: str) -> str | None:
        """Return the id of the first rule that asks for an event of a file."""
        for rule in self._rules.get(event, ()):
            if rule.has_key(key):
                return rule.id
        return None

    def _write_record(self, change: Change, event: str, rule_id: str) -> bytes:
        key, version = change.key, change.version
        about: dict[str, Any] = {"key": key if _is_plain(key) else quote_plus(key, "/")}
        if change.event == "stored" and version is not None:
            about["size"], about["eTag"] = version.size, etag_of(version.etag)
            about["contentType"] = version.content_type
            about["userMetadata"] = {
                "X-Amz-Meta-" + "-".join(map(str.capitalize, name.split("-"))): value
                for name, value in version.meta.items()
                if not name.startswith(":")
            }
        if change.version_id:
            about["versionId"] = change.version_id
        about["sequencer"] = f"{change.order:016X}"
        seconds, ms = divmod(change.time_ms, 1000)
        who = _encode("" if change.author is None else change.author.key or change.author.kind)
        return self._forms[event, rule_id] % (_write_second(seconds), ms, who, _encode(about))


def _make_form(event: str, rule_id: str, bucket: dict[str, Any]) -> bytes:
    """Return a record with places for the second, the millisecond, the author and the object."""
    s3 = {"s3SchemaVersion": "1.0", "configurationId": rule_id, "bucket": bucket}
    record = _encode({**_SAME, "eventName": event, "s3": s3}).replace(b"%", b"%%")
    head = b'{"eventTime":"%b.%03dZ","userIdentity":{"principalId":%b},'
    return head + record[1:-2] + b',"object":%b}}'


@lru_cache(maxsize=16)
def _write_second(seconds: int) -> bytes:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None).isoformat().encode()
