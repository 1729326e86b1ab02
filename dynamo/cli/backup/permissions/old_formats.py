"""Reads the catalogs that release 0.4.0 has saved, which lack `Catalog.permissions`."""

from msgspec.structs import replace

from dynamo.features.access.rules.entries import key_id_of
from dynamo.features.backup.permissions.entry_names import TRACKED, rebind_entry_name
from dynamo.features.backup.permissions.settings import settings_of
from dynamo.features.backup.permissions.stored import BucketAccess, EntryState, Permissions
from dynamo.features.backup.rules.manifest import Catalog
from dynamo.kernel.model.formats.entries import (
    bucket_id_of_permission,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS


def infer_permissions(catalog: Catalog) -> Permissions:
    """Derive permissions from a catalog, using its time for the missing timestamps."""
    stamp = catalog.now_ms << LOGICAL_BITS
    names = {b"": "", **{bucket.id: bucket.name for bucket in catalog.buckets}}
    template = EntryState("", created_ms=catalog.now_ms, made=stamp, stamp=stamp)
    entries = tuple(
        replace(
            template,
            name=rebind_entry_name(entry.name, b""),
            bucket=names[bucket_id],
            bucket_id=bucket_id,
            content=entry.content,
        )
        for group in (catalog.entries, *(bucket.entries for bucket in catalog.buckets))
        for entry in group
        if entry.name.startswith(TRACKED)
        if (bucket_id := bucket_id_of_permission(entry.name) or b"") in names
    )
    buckets = tuple(
        BucketAccess(bucket.name, bucket.id, bucket.created_ms, settings_of(bucket), stamp)
        for bucket in catalog.buckets
    )
    return Permissions(entries, buckets, requires_keys=any(key_id_of(e.name) for e in entries))
