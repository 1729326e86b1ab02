"""Determines whether a bucket has feed consumers. Members keep change logs only if it does."""

from dynamo.kernel.model.bucket import BucketProperties

LISTENED = "listened"
"""Bucket configuration key for the expiry of the feed subscription, in Unix milliseconds."""

NOTIFICATION = "notification"
REPLICATION = "replication"
"""Bucket configuration key for mirror rules."""


def subscribed_until_ms(properties: BucketProperties) -> int:
    """Return when the feed subscription expires, or 0 if the feed was never read."""
    expiry = properties.document(LISTENED)
    return int(expiry) if expiry.isdecimal() else 0


def has_feed_consumers(properties: BucketProperties, now_ms: int) -> bool:
    """Return True if a bucket has a webhook, a mirror or an unexpired feed subscription."""
    has_targets = bool(properties.document(NOTIFICATION) or properties.document(REPLICATION))
    return has_targets or subscribed_until_ms(properties) > now_ms
