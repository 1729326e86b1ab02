"""A set-aside file is given up only once clients can read it, or with the operator's consent."""

from functools import partial
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from dynamo.errors import StorageFault
from dynamo.features.aside import messages, rules
from dynamo.features.aside.restore import AsideRestorer
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.merge_attributes import RETENTION
from dynamo.kernel.model.formats.versions import NULL, make_version_id
from dynamo.kernel.model.record import EMPTY, Record, Version
from dynamo.kernel.storage.records import set_aside
from tests.features.erasure_coding.cluster import BODY, CodedCluster
from tests.support.cluster import TestCluster
from tests.support.memory_chunks import MemoryChunks
from tests.support.set_aside import remove_all, set_all_aside

OLD = Version("a", 1, 100, b"w", 1, "etag")


def list_ids(cluster: TestCluster, name: str) -> list[bytes]:
    return [file_id for file_id, _ in set_aside.walk_files(cluster.nodes[name].engine.view())]


def make_restorer(cluster: TestCluster, name: str) -> AsideRestorer:
    node = cluster.nodes[name]
    return AsideRestorer(node.coordinator, node.background.gate, cluster.clock)


def restore_all(cluster: TestCluster, name: str) -> list[str]:
    restorer = make_restorer(cluster, name)
    return [
        outcome.state for outcome in cluster.run(restorer.restore(name, list_ids(cluster, name)))
    ]


def with_files_aside(*keys: str) -> TestCluster:
    cluster = TestCluster(3)
    for key in keys:
        cluster.put("n1", key, key.encode())
    set_all_aside(cluster, "n1")
    return cluster


def with_a_full_copy_aside() -> tuple[CodedCluster, str]:
    """Return a cluster that has encoded "k", and a node that had set it aside before that."""
    cluster = CodedCluster(4, "2+1")
    *_, name = cluster.ranking("k")
    cluster.put(name, "k", BODY, options={"n": 4, "w": 4})
    job = partial(remove_all, set_aside.set_aside)
    cluster.wait(cluster.nodes[name].records.submit(job, frees_space=True))
    cluster.work()
    assert cluster.marks() == [True] * 3
    return cluster, name


def test_a_full_copy_stays_until_the_encoded_version_has_been_read(monkeypatch) -> None:
    """The owners acknowledge that version without reading it."""
    cluster, name = with_a_full_copy_aside()
    commit = VersionImport.commit

    async def commit_and_break_disks(*arguments) -> None:
        await commit(*arguments)
        patch.setattr(MemoryChunks, "_read", Mock(side_effect=StorageFault("I/O error.")))

    with monkeypatch.context() as patch:
        patch.setattr(VersionImport, "commit", commit_and_break_disks)
        assert restore_all(cluster, name) == ["failed"]
    assert restore_all(cluster, name) == ["restored"]
    assert cluster.bodies(name, "k") == [BODY]


def test_a_file_stays_while_a_majority_of_its_owners_is_down() -> None:
    cluster = with_files_aside("k")
    cluster.cut("n1")
    assert restore_all(cluster, "n1") == ["failed"]
    assert len(list_ids(cluster, "n1")) == 1


def test_files_whose_long_keys_begin_alike_return_under_their_own_keys() -> None:
    keys = ["k" * set_aside.KEY_BYTES + ending for ending in "ab"]
    cluster = with_files_aside(*keys)
    assert restore_all(cluster, "n1") == ["restored"] * 2
    assert [cluster.bodies("n2", key) for key in keys] == [[key.encode()] for key in keys]


def test_the_id_of_a_restored_file_does_not_select_the_next_file() -> None:
    cluster = with_files_aside("a", "b")
    first, second = list_ids(cluster, "n1")
    restorer = make_restorer(cluster, "n1")
    states = [cluster.run(restorer.restore("n1", [first]))[0].state for _ in range(2)]
    assert (states, list_ids(cluster, "n1")) == (["restored", "gone"], [second])


def test_a_discard_is_refused_if_a_file_was_added_since_the_listing() -> None:
    cluster = with_files_aside("listed")
    call = cluster.nodes["n1"].local.call
    stamp = cluster.wait(call(messages.AsideList(b""))).page.stamp
    cluster.put("n1", "added")
    set_all_aside(cluster, "n1")
    assert cluster.wait(call(messages.AsideDiscard(stamp))).has_changed
    assert len(list_ids(cluster, "n1")) == 2


@pytest.mark.parametrize(
    "change", [{"stamp": 101}, {"etag": "other"}, {"content_type": "a/b"}, {"meta": {"a": "b"}}]
)
def test_a_similar_version_is_not_taken_for_the_set_aside_one(change) -> None:
    assert rules.find_same_version(OLD, Record({"b": 2}, (replace(OLD, actor="b", counter=2),)))
    assert not rules.find_same_version(OLD, Record({"a": 1}, (replace(OLD, **change),)))


@pytest.mark.parametrize("latest", [False, True])
@pytest.mark.parametrize(("stamp", "is_superseded"), [(99, False), (100, True), (101, True)])
def test_one_sibling_that_is_not_older_supersedes_a_version(stamp, is_superseded, latest) -> None:
    versions = Version("b", 1, 1, b"b", 1, "b"), Version("c", 1, stamp, b"c", 1, "c")
    assert (
        rules.is_superseded(OLD, Record({"b": 1, "c": 1}, versions), latest=latest) == is_superseded
    )


@pytest.mark.parametrize("is_null", [False, True])
@pytest.mark.parametrize(("position", "hides"), [(50, True), (150, False)])
def test_a_version_may_not_hide_a_later_write_that_is_ordered_before_it(position, hides, is_null):
    version_id = NULL if is_null else make_version_id(OLD.stamp, 0)
    current = Version("b", 1, 200, b"b", 1, "b")
    assert rules.would_hide(version_id, OLD, make_version_id(position, 0), current) == hides


def test_a_restored_version_is_a_full_copy_that_cannot_recreate_a_bucket() -> None:
    version = replace(OLD, coded=True, notes=make_documents({"isolated": "true", "tags": "a=b"}))
    draft = rules.make_restoring_draft(NULL, version, EMPTY, b"new", latest=True)
    assert (draft.coded, [note.name for note in draft.notes]) == (False, ["tags"])


def test_a_restore_does_not_give_up_the_last_copy_of_a_file_whose_fragments_are_lost() -> None:
    cluster, name = with_a_full_copy_aside()
    cluster.replace_disks(*cluster.holders()[:2])
    states = restore_all(cluster, name)
    assert (states, len(list_ids(cluster, name))) == (["failed"], 1)


def test_a_restore_replaces_no_older_version_under_a_governance_lock() -> None:
    cluster = with_files_aside("k")
    lock = make_documents({RETENTION: f"GOVERNANCE {2**50}"})
    locked = Record({"a": 1}, (replace(OLD, body=b"x", notes=lock),))
    for node in cluster.up:
        cluster.wait(node.records.merge(node.buckets.get("b").bucket_id, b"k", locked))
    (outcome,) = cluster.run(make_restorer(cluster, "n1").restore("n1", list_ids(cluster, "n1")))
    assert (outcome.state, cluster.bodies("n2", "k")) == ("failed", [b"x"])
    assert "GOVERNANCE still protects" in outcome.reason
