"""Lists the versions of a file on a mirror's target, and identifies their originals."""

import re

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.mirrors.read_copies import copy_from_listing_entry
from dynamo.features.mirrors.rules.last_copies import TargetCopy
from dynamo.features.mirrors.rules.version_plan import FOREIGN, MARKER
from dynamo.features.mirrors.s3_client.labels import read_label, read_label_ids
from dynamo.features.mirrors.s3_client.remote_bucket import RemoteBucketClient, read_xml
from dynamo.features.mirrors.source_bucket import VERSIONS_MAX
from dynamo.features.s3_client.listing import ListingEntry
from dynamo.kernel.model.formats.versions import NULL

LABELS_MAX = 10_000
"""Size of the cache that maps target versions to source versions."""

LabelCache = BoundedMap[tuple[str, str], tuple[str, str]]
"""Maps a target (key, version id) to the ids of its source version and source bucket."""


@attrs.frozen(repr=False)
class TargetHistory:
    target: RemoteBucketClient
    labels: LabelCache
    sender: str
    """The source bucket's id in the metadata of its copies."""

    async def is_suspended(self) -> bool:
        """Return True if the target reports that its versioning is suspended."""
        response = await self.target.request("GET", query={"versioning": ""}, accept=(403,))
        return response.status == 200 and read_xml(response).findtext("Status") == "Suspended"

    async def list_versions(self, key: str) -> list[ListingEntry]:
        """Return a file's versions on any target, oldest first."""
        # Some stores list the delete markers apart from the other versions.
        versions = await self.list_in_target_order(key)
        return sorted(versions, key=lambda entry: (entry.is_latest, entry.modified))

    async def list_in_target_order(self, key: str) -> list[ListingEntry]:
        """Return a file's versions on a cluster, with the current one last.

        Dates do not give that order, because a conditional write directly follows its base.
        """
        versions: list[ListingEntry] = []
        has_more = True
        # Some providers do not URL-encode these keys, and XML forbids most control characters.
        spellings = (key, re.sub(r"[\0-\x08\x0b\x0c\x0e-\x1f]", "\ufffd", key))
        while has_more:
            after = (key, versions[-1].id) if versions else ("", "")
            page, has_more = await self.target.list_page(key, after, with_versions=True)
            file_entries = [entry._replace(key=key) for entry in page if entry.key in spellings]
            versions += file_entries
            has_more = has_more and len(file_entries) == len(page)
            if len(versions) > VERSIONS_MAX:
                raise DeliveryFailed(f"The copy has more than {VERSIONS_MAX} versions.")
        return versions[::-1]

    async def describe_version(self, entry: ListingEntry) -> tuple[str, TargetCopy]:
        """Return a target version's source version id and metadata, using HEAD unless cached."""
        if entry.is_marker:
            return MARKER, copy_from_listing_entry(entry, ("", ""), "")
        label = self.labels.get((entry.key, entry.id))
        if label is None:
            head = await self.target.request("HEAD", entry.key, {"versionId": entry.id})
            label = (FOREIGN, "") if read_label(head) == MARKER else read_label_ids(head)
            self.cache_label(entry.key, entry.id, label)
        return label[0], copy_from_listing_entry(entry, label, self.sender)

    def cache_label(self, key: str, version_id: str, label: tuple[str, str]) -> None:
        if version_id and version_id != NULL:  # The version `null` can be replaced.
            self.labels[key, version_id] = label
