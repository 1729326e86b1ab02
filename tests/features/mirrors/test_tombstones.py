"""How long the tombstones stay that a mirror has made."""

from msgspec.structs import replace

from dynamo.config.schema import KEEP_S
from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.rules.offers import COPIED
from dynamo.features.mirrors.tombstones import MirrorTombstonePolicy
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.documents import Document
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import Record
from tests.support.disk import BUCKET_ID, Disk, record

DELETED_MS = 1_800_000_000_000
LATE_MS = DELETED_MS + int(KEEP_S * 1000)


def tombstone(*notes: Document) -> Record:
    stored = record("1", stamp=DELETED_MS << LOGICAL_BITS)
    return Record(stored.context, (replace(stored.versions[0], deleted=True, notes=notes),))


def test_only_a_recent_delete_by_a_mirror_is_kept_unless_the_feed_sets_the_time() -> None:
    buckets, copied = Disk().records.buckets, tombstone(Document(COPIED, 1, "site"))
    needs = MirrorTombstonePolicy(buckets).needs_tombstone
    assert needs(BUCKET_ID, b"k", copied, LATE_MS - 1)
    assert not needs(BUCKET_ID, b"k", copied, LATE_MS)
    assert not needs(BUCKET_ID, b"k", tombstone(), DELETED_MS)
    listened = BucketProperties(documents=(Document(REPLICATION, 1, "a mirror"),))
    buckets.by_id[BUCKET_ID] = Bucket("bucket", 1, False, properties=listened)
    assert not needs(BUCKET_ID, b"k", copied, DELETED_MS)
