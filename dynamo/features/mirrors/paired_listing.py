"""Merges the listings of a mirror's source and target, page by page."""

from collections import defaultdict
from typing import NamedTuple

import attrs

from dynamo.errors import BadRequest
from dynamo.features.mirrors.read_copies import modified_ms
from dynamo.features.mirrors.replicator import Replicator
from dynamo.features.mirrors.rules.last_copies import TIME_MARGIN_MS, OverwriteGuard
from dynamo.features.mirrors.rules.version_plan import EXPIRY_MIN_MS
from dynamo.features.mirrors.source_bucket import VERSIONS_MAX, FileToSync
from dynamo.features.s3_client.listing import PAGE_SIZE, ListingEntry
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.formats.versions import NULL
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import check_key


@attrs.define
class ListingEntryPair:
    """The source and target listing entries for one key."""

    source_versions: list[FileVersion] = attrs.field(factory=list)
    """Source versions, newest first."""

    target_entries: list[ListingEntry] = attrs.field(factory=list)

    keeps_etags: bool = False
    """True if the target is a cluster, whose copies have the ETag of their source."""

    def make_file(self, key: str) -> FileToSync:
        version_ids = frozenset(entry.id or NULL for entry in self.target_entries)
        return FileToSync(key, target_versions=version_ids, is_missed=True)

    def may_differ(self, guard: OverwriteGuard, now_ms: int) -> bool:
        """Return True if the listings suggest a difference that the audit must examine."""
        versions = [
            version.version for version in self.source_versions if not version.is_delete_marker
        ]
        current = versions[0] if versions and not self.source_versions[0].is_delete_marker else None
        latest_copy = max(
            self.target_entries, key=lambda entry: (entry.is_latest, entry.modified), default=None
        )
        if self._is_missing_versions(guard, now_ms):
            return True
        if latest_copy is None:
            return bool(versions)
        if len(self.target_entries) > len(self.source_versions) and (
            guard.spots or guard.deletes == "all"
        ):
            return True
        if current is None:
            return not latest_copy.is_marker and (guard.deletes != "none" or bool(guard.spots))
        current_id = self.source_versions[0].id
        if any(entry.id == current_id for entry in self.target_entries if entry != latest_copy):
            return True
        if latest_copy.is_marker or (latest_copy.etag and latest_copy.size != current.size):
            return True
        is_comparable = self.keeps_etags or len(latest_copy.etag) == len(current.etag)
        if is_comparable and latest_copy.etag not in (current.etag, unquoted_s3_etag(current.etag)):
            return True
        if not modified_ms(latest_copy):
            return False
        time_ms = modified_ms(latest_copy) - guard.offset_ms
        is_in_spot = any(spot.after_ms < time_ms + TIME_MARGIN_MS for spot in guard.spots)
        is_older = time_ms + TIME_MARGIN_MS < wall_ms_of(current.stamp)
        return is_older or (is_in_spot and latest_copy.etag != current.etag)

    def _is_missing_versions(self, guard: OverwriteGuard, now_ms: int) -> bool:
        """Return True if the target lacks versions that its lifecycle rules cannot have expired."""
        if self.target_entries and not self.target_entries[0].id:
            return False
        copy_times = (modified_ms(entry) - guard.offset_ms for entry in self.target_entries)
        since_ms = min([*copy_times, now_ms - EXPIRY_MIN_MS])
        copied_versions = [
            version
            for version in self.source_versions
            if guard.deletes != "none" or not version.is_delete_marker
        ]
        return sum(wall_ms_of(version.stamp) >= since_ms for version in copied_versions) > len(
            self.target_entries
        )


class PairedListingPage(NamedTuple):
    """The files in one key range that exist on the source or the target."""

    files: dict[str, ListingEntryPair]

    invalid_keys: list[str]
    """Target keys that are invalid on the source."""

    next: str | None
    """The key after which the next page starts, or None on the last page."""


async def read_paired_page(replicator: Replicator, after: str) -> PairedListingPage:
    capabilities = await replicator.find_capabilities()
    prefix = replicator.mirror.prefix
    with_versions = replicator.copies_versions(capabilities)
    target = replicator.target
    copies, has_more = await target.list_page(prefix, (after, ""), with_versions=with_versions)
    while has_more and with_versions and copies[0].key == copies[-1].key:
        cursor = copies[-1].key, copies[-1].id
        more_copies, has_more = await target.list_page(prefix, cursor, with_versions=True)
        copies += more_copies
        if len(copies) > VERSIONS_MAX:
            break
    originals = await list_file_versions(
        replicator.coordinator,
        replicator.bucket.name,
        prefix=prefix,
        delimiter="",
        start_after=(after, ""),
        limit=PAGE_SIZE,
        options=STRICT,
    )
    # Both listings are complete only up to the lower of their ends.
    end_keys = [originals.next[0]] if originals.next else []
    target_keys = sorted({copy.key for copy in copies if copy.key > after})
    if has_more and target_keys:
        end_keys.append(
            target_keys[-2] if with_versions and len(target_keys) > 1 else target_keys[-1]
        )
    last_key = min(end_keys, default=None)
    is_cluster = capabilities.greeting is not None
    files = defaultdict[str, ListingEntryPair](lambda: ListingEntryPair(keeps_etags=is_cluster))
    for version in originals.versions:
        files[version.key].source_versions.append(version)
    for copy in copies:
        if copy.key > after and copy.key.startswith(prefix):
            files[copy.key].target_entries.append(copy)
    keys = sorted(key for key in files if last_key is None or key <= last_key)
    valid_files = {key: files[key] for key in keys if _is_valid_key(key)}
    return PairedListingPage(valid_files, [key for key in keys if key not in valid_files], last_key)


def _is_valid_key(key: str) -> bool:
    try:
        return bool(check_key(key))
    except BadRequest:
        return False
