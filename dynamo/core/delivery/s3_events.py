"""Changes in the JSON of S3's event messages, version 2.1.

The fields `EventName`, `Key`, `contentType` and `userMetadata` are MinIO's additions, which many
receivers of webhooks read. The feed does not know who has made a change, so those fields are empty.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any
from urllib.parse import quote_plus

import msgspec

from dynamo.core.delivery.webhooks import EVENTS, EventRule, name_event
from dynamo.core.feed.changes import Change
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.parts import etag_of

_encode = msgspec.json.Encoder().encode
_is_plain = re.compile(r"[A-Za-z0-9_.~/-]*").fullmatch

_SAME = {
    "eventVersion": "2.1",
    "eventSource": "aws:s3",
    "awsRegion": "us-east-1",
    "userIdentity": {"principalId": ""},
    "requestParameters": {"sourceIPAddress": ""},
    "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
}
"""The fields that all records share."""


class EventWriter:
    """Writes the events that some rules of a bucket ask for."""

    def __init__(self, bucket: Bucket, rules: Sequence[EventRule]) -> None:
        self._name = bucket.name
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
        return self._find_rule(name_event(change), change.key) is not None

    def write(self, changes: Sequence[Change]) -> bytes:
        """Return the body of a request with a record for each of these wanted changes."""
        first = changes[0]
        return b'{"Records":[%b],"EventName":"s3:%b","Key":%b}' % (
            b",".join(map(self._write_record, changes)),
            name_event(first).encode(),
            _encode(f"{self._name}/{first.key}"),
        )

    def _find_rule(self, event: str, key: str) -> str | None:
        """Return the id of the first rule that asks for an event of a file."""
        for rule in self._rules.get(event, ()):
            if key.startswith(rule.prefix) and key.endswith(rule.suffix):
                return rule.id
        return None

    def _write_record(self, change: Change) -> bytes:
        event, key, version = name_event(change), change.key, change.version
        about: dict[str, Any] = {"key": key if _is_plain(key) else quote_plus(key, "/")}
        if change.event == "stored" and version is not None:
            about["size"], about["eTag"] = version.size, etag_of(version.etag)
            about["contentType"] = version.content_type
            about["userMetadata"] = {
                f"X-Amz-Meta-{name.title()}": value
                for name, value in version.meta.items()
                if not name.startswith(":")
            }
        if change.version_id:
            about["versionId"] = change.version_id
        about["sequencer"] = f"{change.order:016X}"
        seconds, ms = divmod(change.time_ms, 1000)
        form = self._forms[event, self._find_rule(event, key) or ""]
        return form % (_write_second(seconds), ms, _encode(about))


def _make_form(event: str, rule_id: str, bucket: dict[str, Any]) -> bytes:
    """Return a record with places for the second, the millisecond and the object."""
    s3 = {"s3SchemaVersion": "1.0", "configurationId": rule_id, "bucket": bucket}
    record = _encode({**_SAME, "eventName": event, "s3": s3}).replace(b"%", b"%%")
    return b'{"eventTime":"%b.%03dZ",' + record[1:-2] + b',"object":%b}}'


@lru_cache(maxsize=16)
def _write_second(seconds: int) -> bytes:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None).isoformat().encode()
