"""Which writes belong to the bucket that was made again while their node was cut off."""

import pytest
from msgspec.structs import replace

from dynamo.features.versioning.rules.file_versions import make_delete_marker
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.upload_names import marker_key, parts_prefix
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import Record, make_draft

OLD = Bucket("b").create(1, 1000, BucketProperties())
GONE = OLD.delete(5000 << LOGICAL_BITS)
NEW = isolated_writes.recreate(GONE)
VERSIONED = BucketProperties(documents=make_documents({VERSIONING: "Enabled"}))


def written(at_ms: int, *, isolated: bool = True, actor: str = "n1", body: bytes = b"x") -> Record:
    draft = make_draft(write=body, size=1, etag="e", body=body)
    draft = isolated_writes.mark_isolated(draft) if isolated else draft
    return Record().put(draft, actor=actor, stamp=at_ms << LOGICAL_BITS)


def move(
    record: Record, present: Bucket = NEW, key: bytes = b"k", missed: bool = False
) -> tuple[bytes, Record]:
    return isolated_writes.carry_to_next_generation(
        OLD.bucket_id, key, record, present, now_ms=9000, missed=missed
    )


@pytest.mark.parametrize(
    ("record", "present", "moves"),
    [
        (written(6000), NEW, True),
        (written(4000), NEW, False),
        (written(6000, isolated=False), NEW, False),
        (written(6000), NEW.delete(5002 << LOGICAL_BITS), False),
    ],
    ids=["later", "earlier", "not isolated", "no such bucket"],
)
def test_only_later_writes_of_isolated_nodes_belong_to_the_new_bucket(
    record: Record, present: Bucket, moves: bool
) -> None:
    """A clock that runs ahead makes earlier writes look later. So their node must be isolated."""
    key, moved = move(record, present)
    assert (key, len(moved.versions)) == (b"k", moves)


def test_bucket_is_recreated_only_for_a_write_after_its_deletion() -> None:
    """A hint alone may also come from a write that failed because the bucket was deleted."""

    def needed(record: Record, bucket: Bucket = GONE, key: bytes = b"k") -> bool:
        return isolated_writes.needs_bucket(OLD.bucket_id, key, record, bucket, now_ms=9000)

    assert needed(written(6000))
    assert not needed(written(4000))
    assert not needed(written(80_000))
    assert not needed(written(6000, isolated=False))
    assert not needed(written(6000), GONE.restore())
    assert not needed(written(6000), key=marker_key("k", "0" * 12 + "u").encode())
    deleted = isolated_writes.mark_isolated(make_delete_marker(b"w"))
    assert not needed(Record().put(deleted, actor="n1", stamp=6000 << LOGICAL_BITS))


def test_write_missed_by_an_owner_needs_no_marker() -> None:
    """A stamp from the future proves nothing, because the clock was wrong."""
    assert len(move(written(6000, isolated=False), missed=True)[1].versions) == 1
    assert move(written(4000, isolated=False), missed=True)[1].versions == ()
    assert move(written(80_000), missed=True)[1].versions == ()


def test_the_copy_has_a_dot_that_no_other_write_has() -> None:
    """All nodes give it the same one."""
    _, moved = move(written(6000, actor="n1~1~2"))
    (version,) = moved.versions
    assert version.actor == f"n1~{OLD.bucket_id.hex()}~1~2"
    assert version.body == b"x"
    assert moved.context == {version.actor: version.counter}
    assert move(written(6000, actor="n1~1~2"))[1] == moved


def test_concurrent_versions_move_together() -> None:
    """A bucket that keeps only the latest version gets that one."""
    both = written(6000).merge(written(7000, actor="n2", body=b"y"))
    assert len(move(both)[1].versions) == 2
    latest = isolated_writes.recreate(
        replace(GONE, properties=BucketProperties(conflicts="latest"))
    )
    assert [version.body for version in move(both, latest)[1].versions] == [b"y"]


def test_version_id_is_kept_only_in_a_versioned_bucket() -> None:
    companion = b"k\0#" + b"0" * 24
    versioned = isolated_writes.recreate(replace(GONE, properties=VERSIONED))
    assert move(written(6000), versioned, companion)[0] == companion
    assert move(written(6000), NEW, companion)[0] == b"k"
    deleted = isolated_writes.mark_isolated(make_delete_marker(b"w"))
    record = Record().put(deleted, actor="n1", stamp=6000 << LOGICAL_BITS)
    assert len(move(record, versioned, companion)[1].versions) == 1
    assert move(record, NEW, companion)[1].versions == ()


def test_unfinished_uploads_end_with_the_old_bucket() -> None:
    upload = "0" * 12 + "u"
    for key in (marker_key("k", upload), parts_prefix("k", upload) + "1"):
        assert move(written(6000), NEW, key.encode())[1].versions == ()


@pytest.mark.parametrize(("at_ms", "moves"), [(5000, False), (5001, True)])
def test_a_write_must_be_later_than_the_deletion(at_ms: int, moves: bool) -> None:
    assert bool(move(written(at_ms))[1].versions) == moves


@pytest.mark.parametrize(("at_ms", "moves"), [(7000, False), (7001, True)])
def test_a_delete_must_be_later_by_more_than_the_clock_skew(at_ms: int, moves: bool) -> None:
    tombstone = written(1000).put(None, actor="n1", stamp=at_ms << LOGICAL_BITS, latest=True)
    assert bool(move(tombstone, missed=True)[1].versions) == moves


def test_a_copy_does_not_delete_a_sibling_that_another_node_moves() -> None:
    """The sibling's timestamp is too far ahead of this node's clock."""
    sibling = written(80_000, actor="n2", body=b"y")
    record = written(7000).merge(sibling)
    _, sibling_copy = isolated_writes.carry_to_next_generation(
        OLD.bucket_id, b"k", sibling, NEW, now_ms=80_000, missed=False
    )
    copy = move(record, missed=True)[1].merge(sibling_copy)
    assert {version.body for version in copy.versions} == {b"x", b"y"}


def test_a_copy_deletes_the_version_of_another_actor_that_it_has_replaced() -> None:
    old = written(6000, actor="n2")
    draft = make_draft(write=b"y", size=1, etag="y", body=b"y")
    new = old.put(draft, actor="n1", stamp=7000 << LOGICAL_BITS)
    copy = move(new, missed=True)[1].merge(move(old)[1])
    assert [version.body for version in copy.versions] == [b"y"]


@pytest.mark.parametrize("key", [b"k", b"k\0#" + b"0" * 24])
def test_a_copy_does_not_rely_on_the_fragments_of_the_old_bucket(key: bytes) -> None:
    record = written(6000)
    coded = Record(record.context, (replace(record.versions[0], coded=True),))
    (version,) = move(coded, key=key)[1].versions
    assert not version.coded
    assert not version.notes


def test_a_delete_marker_among_the_siblings_does_not_keep_a_bucket_deleted() -> None:
    marker = isolated_writes.mark_isolated(make_delete_marker(b"w"))
    record = written(6000).put(marker, actor="n2", stamp=7000 << LOGICAL_BITS, context={})
    assert isolated_writes.needs_bucket(OLD.bucket_id, b"k", record, GONE, now_ms=9000)


def test_one_isolated_sibling_makes_a_record_a_candidate() -> None:
    plain = written(6000, isolated=False, actor="n2", body=b"y")
    assert not isolated_writes.has_isolated_write(plain)
    assert isolated_writes.has_isolated_write(plain.merge(written(6000)))
