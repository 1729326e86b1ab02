"""Transfers a cluster's revocations in segments, of which each backup adds only the new ones."""

from collections.abc import Callable, Collection, Iterable
from math import inf

import msgspec
from msgspec.structs import replace

from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.repository import BackupRepository
from dynamo.cli.backup.rules.cipher import SEGMENTED_FORMAT
from dynamo.client.failure import EXIT_TEMPFAIL, Failure
from dynamo.features.backup.permissions.stored import Permissions
from dynamo.features.backup.rules.manifest import Catalog, RevocationSegment
from dynamo.features.record_transfer.rules.records import StoredPiece

SETBACKS_MAX = 20
"""How many responses may leave no fewer segments to fetch, because the cluster changes them."""


def save_segments(
    client: BackupClient, repo: BackupRepository, catalog: Catalog, base: Catalog | None
) -> Catalog:
    """Store the segments that the snapshot `base` lacks. Return the catalog to save with them."""
    pieces = {
        segment.digest: segment.piece
        for segment in (base.segments if base and catalog.segments else ())
        if segment.piece and repo.has_blob(segment.piece)
    }

    def store_segment(segment: RevocationSegment) -> None:
        repo.upgrade_format_version(SEGMENTED_FORMAT)
        pieces[segment.digest] = repo.put_blob(segment.content)

    catalog = _fetch_missing(client, catalog, pieces, store_segment)
    segments = (
        RevocationSegment(segment.digest, piece=pieces[segment.digest])
        for segment in catalog.segments
    )
    return replace(catalog, segments=tuple(segments))


def read_full_catalog(client: BackupClient) -> Catalog:
    """Fetch the cluster's catalog with all revocations."""
    contents: dict[int, bytes] = {}

    def store_segment(segment: RevocationSegment) -> None:
        contents[segment.digest] = segment.content

    catalog = _fetch_missing(client, client.read_catalog(), contents, store_segment)
    return merge_revocation_segments(
        catalog, [contents[segment.digest] for segment in catalog.segments]
    )


def list_revocation_blobs(catalog: Catalog) -> list[StoredPiece]:
    """Return the blobs with the revocations of a snapshot."""
    return [segment.piece for segment in catalog.segments if segment.piece]


def merge_revocation_segments(catalog: Catalog, contents: Iterable[bytes]) -> Catalog:
    """Add the content of segments to a catalog, whose own states are at least as new."""
    segments = [msgspec.msgpack.decode(content, type=Permissions) for content in contents]
    if catalog.permissions is None or not segments:
        return catalog
    parts = [*segments, catalog.permissions]
    permissions = replace(
        catalog.permissions,
        entries=tuple(entry for part in parts for entry in part.entries),
        buckets=tuple(bucket for part in parts for bucket in part.buckets),
        former_tokens=tuple(token for part in parts for token in part.former_tokens),
    )
    return replace(catalog, permissions=permissions, segments=())


def _fetch_missing(
    client: BackupClient,
    catalog: Catalog,
    known_digests: Collection[int],
    store_segment: Callable[[RevocationSegment], None],
) -> Catalog:
    """Read catalogs until one has all segments in `known_digests`, which `store_segment` fills.

    Parts of different catalogs could all lack a key that was revoked and created again in between.
    """
    fewest_missing = inf
    setbacks = 0
    while missing_count := sum(segment.digest not in known_digests for segment in catalog.segments):
        setbacks += missing_count >= fewest_missing
        fewest_missing = min(fewest_missing, missing_count)
        if setbacks > SETBACKS_MAX:
            raise Failure(
                "Keys and buckets are being deleted faster than their revocations can be read. "
                "Run the command again.",
                EXIT_TEMPFAIL,
            )
        catalog = client.read_catalog(frozenset(known_digests))
        for segment in catalog.segments:
            if segment.content:
                store_segment(segment)
    return catalog
