"""Encodes changes as S3 event messages, version 2.1.

`EventName`, `Key`, `contentType` and `userMetadata` are widely used MinIO extensions. The feed does
not record requests, so request ids are empty and the source address is 0.0.0.0.
"""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any
from urllib.parse import quote_plus

import msgspec

from dynamo.common.bounds import BoundedMap
from dynamo.features.feed.rules.changes import Change
from dynamo.features.webhooks.rules.notification import (
    COPY,
    EVENTS,
    EXPIRIES,
    EventRule,
    coalesced_event_name,
    encode_upload_event,
    event_name,
)
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.parts import unquoted_s3_etag

_encode = msgspec.json.Encoder().encode
_is_plain = re.compile(r"[A-Za-z0-9_.~/-]*").fullmatch

_COMMON_FIELDS = {
    "eventVersion": "2.1",
    "eventSource": "aws:s3",
    "awsRegion": "us-east-1",
    "requestParameters": {"sourceIPAddress": "0.0.0.0"},
    "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
}
"""The fields that all records share."""


UPLOADS_MAX = 10_000


class ReportedUploadCache:
    """The uploads recently reported to a webhook.

    Many receivers copy each new file in place, which could otherwise repeat the event forever.
    """

    def __init__(self) -> None:
        self._hashes = BoundedMap[int, None](UPLOADS_MAX)

    def add(self, bucket: str, change: Change) -> None:
        self._hashes[_hash_upload(bucket, change)] = None

    def has(self, bucket: str, change: Change) -> bool:
        return _hash_upload(bucket, change) in self._hashes


def _hash_upload(bucket: str, change: Change) -> int:
    return hash((bucket, change.key, change.version and encode_upload_event(change.version)))


class S3EventEncoder:
    """Filters changes by a bucket's notification rules, and encodes them as events."""

    def __init__(
        self, bucket: Bucket, rules: Sequence[EventRule], sent_uploads: ReportedUploadCache
    ) -> None:
        self._bucket_name = bucket.name
        self._sent_uploads = sent_uploads
        self._rules = {
            event: [rule for rule in rules if rule.matches_event(event)] for event in EVENTS
        }
        bucket_fields = {
            "name": bucket.name,
            "ownerIdentity": {"principalId": bucket.properties.owner},
            "arn": f"arn:aws:s3:::{bucket.name}",
        }
        # Every write causes a request, so encode the constant fields only once.
        self._templates = {
            (event, rule.id): _make_template(event, rule.id, bucket_fields)
            for event, event_rules in self._rules.items()
            for rule in event_rules
        }

    def is_wanted(self, change: Change) -> bool:
        return self._match_change(change) is not None

    def record_sent(self, changes: Sequence[Change]) -> None:
        """Remember delivered uploads, so that an in-place copy does not report them again."""
        for change in changes:
            if change.event == "stored" and self._find_rule(COPY, change.key) is None:
                self._sent_uploads.add(self._bucket_name, change)

    def encode_events(self, changes: Sequence[Change]) -> bytes:
        """Return a request body with one record per matching change, or b"" if none match."""
        events = [(change, *match) for change in changes if (match := self._match_change(change))]
        if not events:
            return b""
        first_change, event, _ = events[0]
        return b'{"Records":[%b],"EventName":"s3:%b","Key":%b}' % (
            b",".join([self._encode_record(*record) for record in events]),
            event.encode(),
            _encode(f"{self._bucket_name}/{first_change.key}"),
        )

    def _match_change(self, change: Change) -> tuple[str, str] | None:
        """Return a change's event name and the id of the matching rule, or None."""
        event = event_name(change)
        rule_id = self._find_rule(event, change.key)
        if (
            rule_id is None
            and event == COPY
            and not self._sent_uploads.has(self._bucket_name, change)
        ):
            event = coalesced_event_name(change)
            rule_id = self._find_rule(event, change.key)
        elif rule_id is None and change.is_expired:
            event = EXPIRIES[event]
            rule_id = self._find_rule(event, change.key)
        return None if rule_id is None else (event, rule_id)

    def _find_rule(self, event: str, key: str) -> str | None:
        """Return the id of the first rule that matches an event and key."""
        for rule in self._rules.get(event, ()):
            if rule.matches_key(key):
                return rule.id
        return None

    def _encode_record(self, change: Change, event: str, rule_id: str) -> bytes:
        key = change.key
        version = change.version
        object_fields: dict[str, Any] = {"key": key if _is_plain(key) else quote_plus(key, "/")}
        if change.event == "stored" and version is not None:
            object_fields["size"] = version.size
            object_fields["eTag"] = unquoted_s3_etag(version.etag)
            object_fields["contentType"] = version.content_type
            object_fields["userMetadata"] = {
                "X-Amz-Meta-" + "-".join(map(str.capitalize, name.split("-"))): value
                for name, value in version.meta.items()
                if not name.startswith(":")
            }
        if change.version_id:
            object_fields["versionId"] = change.version_id
        object_fields["sequencer"] = f"{change.order:016X}"
        seconds, milliseconds = divmod(change.time_ms, 1000)
        principal = _encode(
            "" if change.author is None else change.author.key or change.author.kind
        )
        return self._templates[event, rule_id] % (
            _format_second(seconds),
            milliseconds,
            principal,
            _encode(object_fields),
        )


def _make_template(event: str, rule_id: str, bucket: dict[str, Any]) -> bytes:
    """Return a record template with placeholders for second, millisecond, author and object."""
    s3 = {"s3SchemaVersion": "1.0", "configurationId": rule_id, "bucket": bucket}
    record = _encode({**_COMMON_FIELDS, "eventName": event, "s3": s3}).replace(b"%", b"%%")
    head = b'{"eventTime":"%b.%03dZ","userIdentity":{"principalId":%b},'
    return head + record[1:-2] + b',"object":%b}}'


@lru_cache(maxsize=16)
def _format_second(seconds: int) -> bytes:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None).isoformat().encode()
