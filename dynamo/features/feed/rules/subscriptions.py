"""The documents that tell if somebody listens to a bucket. Only then the members keep its feed."""

from __future__ import annotations

from dynamo.kernel.model.bucket import BucketProperties

LISTENED = "listened"
"""Name of the bucket's document with the time until which a reader may come back, in milliseconds
since the epoch."""

NOTIFICATION = "notification"
REPLICATION = "replication"
"""Names of the bucket's documents with its webhooks, and with its copies in other stores."""


def listened_until_ms(properties: BucketProperties) -> int:
    """Return the time until which a reader may come back, 0 if there never was one."""
    text = properties.document(LISTENED)
    return int(text) if text.isdecimal() else 0


def is_listened(properties: BucketProperties, now_ms: int) -> bool:
    """Return True if a reader may still ask for the changes of a bucket."""
    has_targets = bool(properties.document(NOTIFICATION) or properties.document(REPLICATION))
    return has_targets or listened_until_ms(properties) > now_ms
