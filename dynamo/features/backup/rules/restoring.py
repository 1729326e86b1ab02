"""Decides which bucket settings a restore writes."""

import msgspec
from msgspec.structs import replace

from dynamo.features.backup.permissions.settings import with_settings
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.mirrors.rules.configuration import MirrorRule
from dynamo.features.webhooks.rules.notification import Notification
from dynamo.kernel.model.formats.settings import list_restored
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING

RESTORING = "restoring"
"""Configuration key that marks a bucket whose restore is unfinished."""

ACTIVE_DOCUMENTS = list_restored("after files")
"""Configuration applied only after all files are restored. Otherwise lifecycle rules would act on
partial version histories, and webhooks would fire for every file."""

SENDING_DOCUMENTS = (NOTIFICATION, REPLICATION)
"""Configuration by which a bucket's changes leave the cluster."""


def with_explicit_owner(bucket: SavedBucket, first_key: str) -> SavedBucket:
    """Make a bucket's owner explicit, since another cluster has a different default owner."""
    if not first_key:
        return bucket
    return replace(bucket, properties={"owner": first_key, **bucket.properties})


def rename_bucket(bucket: SavedBucket, name: str) -> SavedBucket:
    """Return a bucket under another name, with only the settings that its files need."""
    if name == bucket.name:
        return bucket
    kept_names = list_restored("always")
    return replace(
        bucket,
        name=name,
        properties={key: value for key, value in bucket.properties.items() if key in kept_names},
        documents=tuple(doc for doc in bucket.documents if doc[0] in kept_names),
        entries=(),
    )


def list_destinations(bucket: SavedBucket) -> set[tuple[str, ...]]:
    """Return the name of each webhook, and the remote and bucket of each enabled mirror."""
    rules = Notification.decode(bucket.document(NOTIFICATION)).rules
    mirrors = msgspec.json.decode(bucket.document(REPLICATION) or "[]", type=list[MirrorRule])
    return {
        *((rule.target,) for rule in rules),
        *((mirror.remote, mirror.bucket) for mirror in mirrors if mirror.is_enabled),
    }


def missing_settings(saved: SavedBucket, existing: SavedBucket) -> list[str]:
    """Return the settings that the saved files require but the destination bucket lacks."""
    missing_names = [
        n for n in (VERSIONING, LOCK) if saved.document(n) and not existing.document(n)
    ]
    if "conflicts" in existing.properties and "conflicts" not in saved.properties:
        missing_names.append("siblings")
    return missing_names


def differing_settings(saved: SavedBucket, existing: SavedBucket) -> list[str]:
    """Return the names of the settings that differ between two buckets, except access settings."""
    saved = with_settings(saved, {})
    existing = with_settings(existing, {})
    buckets = saved, existing
    names = {name for bucket in buckets for name in bucket.properties}
    differing_names = [n for n in names if saved.properties.get(n) != existing.properties.get(n)]
    for name in {name for bucket in buckets for name, _, _ in bucket.documents}:
        old = saved.document(name)
        new = existing.document(name)
        # Webhook and mirror configuration includes start times, so compare only its presence.
        if bool(old) != bool(new) if name in SENDING_DOCUMENTS else old != new:
            differing_names.append(name)
    return sorted(differing_names)
