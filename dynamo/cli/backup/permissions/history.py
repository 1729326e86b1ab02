"""Merges the permission history recorded in all snapshots of a backup."""

from collections import Counter, defaultdict
from collections.abc import Iterator

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.permissions.keys import KeyHistory, decrypt_secret, secret_of
from dynamo.cli.backup.permissions.old_formats import infer_permissions
from dynamo.features.access.rules.entries import key_id_of
from dynamo.features.backup.permissions.stored import BucketAccess, EntryState
from dynamo.features.backup.rules.manifest import Catalog
from dynamo.kernel.model.formats.entries import (
    BOOTSTRAP_PREFIX,
    PERMISSION_PREFIX,
)


class PermissionIndex:
    """The permissions of one snapshot, or of the cluster, indexed for lookups."""

    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog
        self.permissions = catalog.permissions or infer_permissions(catalog)
        self.entries = defaultdict[bytes, dict[str, EntryState]](dict)
        """Entries by bucket id and name."""
        self.revoked = defaultdict[str, Counter[str]](Counter)
        """Latest revocation timestamps, by bucket name and entry name."""
        self.buckets = {bucket.id: bucket for bucket in self.permissions.buckets}
        for entry in self.permissions.entries:
            births = entry.births or catalog.births
            self.entries[entry.bucket_id][entry.name] = replace(entry, births=births)
            if entry.revoked > self.revoked[entry.bucket][entry.name]:
                self.revoked[entry.bucket][entry.name] = entry.revoked

    def is_from_cluster(self, births: tuple[int, ...]) -> bool:
        """Return True if this index belongs to the cluster with these lineage ids."""
        return not set(self.catalog.births).isdisjoint(births)

    def live_entries(self) -> Iterator[EntryState]:
        """Yield the entries that are in effect."""
        for bucket_id in (b"", *(bucket.id for bucket in self.catalog.buckets)):
            yield from (entry for entry in self.entries[bucket_id].values() if not entry.is_deleted)


@attrs.define(eq=False, repr=False)
class PermissionHistory:
    """The permissions of the snapshot being restored, and changes recorded by other snapshots."""

    selected: PermissionIndex
    keys: defaultdict[str, KeyHistory] = attrs.Factory(lambda: defaultdict(KeyHistory))
    revoked: defaultdict[str, Counter[str]] = attrs.Factory(lambda: defaultdict(Counter))
    """Latest revocation timestamps, by bucket name and entry name."""

    settings: defaultdict[str, dict[tuple[tuple[int, ...], bytes], BucketAccess]] = attrs.Factory(
        lambda: defaultdict(dict)
    )
    """Latest access settings in or after the selected snapshot, by bucket name, cluster and id."""

    targets: dict[str, EntryState] = attrs.Factory(dict)
    """The last live states of webhooks, remotes, issuers and trust rules, by entry name."""

    births: set[int] = attrs.Factory(set)
    until_ms: int = 0
    """The time of the newest snapshot."""

    former_tokens: set[str] = attrs.Factory(set)
    logouts: Counter[str] = attrs.Factory(Counter)
    """The latest of each of `Permissions.logouts`."""

    sealing_keys: dict[bytes, None] = attrs.Factory(dict)
    """The cluster encryption keys needed by the chosen and later snapshots."""

    _previous: PermissionIndex | None = None
    _has_selected: bool = False

    def add(self, snapshot: PermissionIndex, time_ms: int) -> None:
        """Add the next snapshot. Call this for all of them, `selected` included, oldest first."""
        self._infer_revocations(snapshot)
        for bucket, stamps in snapshot.revoked.items():
            self.revoked[bucket] |= stamps
        self.former_tokens.update(snapshot.permissions.former_tokens)
        self.logouts |= Counter(snapshot.permissions.logouts)
        self.births.update(snapshot.catalog.births)
        self.until_ms = time_ms
        self._add_entries(snapshot)
        if snapshot is self.selected:
            self._guard_against_clock_skew()
        if self._has_selected:
            self.sealing_keys |= dict.fromkeys(snapshot.catalog.sealing_keys)
            for access in snapshot.buckets.values():
                self.settings[access.name][snapshot.catalog.births, access.id] = access
        self._previous = snapshot

    def _add_entries(self, snapshot: PermissionIndex) -> None:
        catalog = snapshot.catalog
        for name, entry in snapshot.entries[b""].items():
            if key_id := key_id_of(name):
                self.keys[key_id].add(entry, secret_of(entry, catalog.sealing_keys), catalog.births)
            elif not name.startswith(PERMISSION_PREFIX) and not entry.is_deleted:
                self.targets[name] = entry
        for saved_entry in catalog.entries:
            if saved_entry.name.startswith(BOOTSTRAP_PREFIX):
                key_id = saved_entry.name.removeprefix(BOOTSTRAP_PREFIX)
                if secret := decrypt_secret(key_id, saved_entry.content, catalog.sealing_keys):
                    self.keys[key_id].secrets.add(secret)

    def _guard_against_clock_skew(self) -> None:
        """Ensure that earlier revocations cannot affect the selected snapshot through clock
        skew."""
        self._has_selected = True
        for entry in self.selected.live_entries():
            if self.revoked[entry.bucket][entry.name] >= entry.made:
                self.revoked[entry.bucket][entry.name] = entry.made - 1
            if key_id := key_id_of(entry.name):
                self.keys[key_id].select_revision(
                    entry, secret_of(entry, self.selected.catalog.sealing_keys)
                )

    def _infer_revocations(self, snapshot: PermissionIndex) -> None:
        """Treat entries as revoked if they disappear in a snapshot that records no revocations."""
        previous = self._previous
        if (
            previous is None
            or snapshot.catalog.permissions
            or not previous.is_from_cluster(snapshot.catalog.births)
        ):
            return
        for entry in previous.live_entries():
            if entry.name in snapshot.entries[entry.bucket_id]:
                continue
            if key_id := key_id_of(entry.name):
                self.keys[key_id].revoked_at = max(self.keys[key_id].revoked_at, entry.stamp)
            elif not entry.bucket or entry.bucket_id in snapshot.buckets:
                self.revoked[entry.bucket][entry.name] = entry.stamp
