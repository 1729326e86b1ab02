"""The merge of bucket states, which never undoes a request that succeeded."""

import itertools
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.bucket import (
    BUCKET_ID_BYTES,
    CLOSING,
    PAGE_BUCKETS_MAX,
    Bucket,
    BucketProperties,
    fit_into_message,
)
from dynamo.kernel.model.documents import Document
from dynamo.kernel.storage.row_codec import BUCKET

STATES = st.builds(
    Bucket,
    st.just("b"),
    st.integers(0, 3),
    st.booleans(),
    st.integers(0, 3),
    st.integers(0, 2),
    st.builds(
        BucketProperties,
        n=st.one_of(st.none(), st.integers(1, 3)),
        documents=st.lists(
            st.builds(
                Document,
                st.sampled_from(["cors", "tags"]),
                st.integers(0, 2),
                st.sampled_from("xy"),
            ),
            max_size=2,
            unique_by=lambda document: document.name,
        ).map(lambda found: tuple(sorted(found, key=lambda document: document.name))),
    ),
    since=st.integers(0, 1),
    made=st.integers(0, 2),
)


@given(STATES, STATES, STATES)
def test_merging_is_associative_commutative_and_idempotent(a: Bucket, b: Bucket, c: Bucket) -> None:
    """Equal states also have equal bytes."""
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(a) == a
    assert BUCKET.encode(a.merge(b)) == BUCKET.encode(b.merge(a))


@given(st.lists(st.tuples(st.integers(0, 2), st.sampled_from(["change", "merge"])), max_size=20))
def test_nodes_agree_after_exchanging_all_changes(steps: list[Any]) -> None:
    """The changes happen at several nodes, which exchange them in any order."""
    nodes = [Bucket("b")] * 3
    for stamp, (node, kind) in enumerate(steps, 1):
        held = nodes[node]
        if kind == "merge":
            nodes[node] = held.merge(nodes[(node + 1) % 3])
        elif held.exists:
            nodes[node] = held.delete(stamp)
        else:
            nodes[node] = held.create(stamp, stamp, BucketProperties(n=node + 1))
    ends = {a.merge(b).merge(c) for a, b, c in itertools.permutations(nodes)}
    assert len(ends) == 1


def test_two_concurrent_creates_make_the_same_bucket_id() -> None:
    """So files that are written after either of them land in the same place."""
    one = Bucket("b").create(5, 1, BucketProperties(n=1))
    two = Bucket("b").create(6, 2, BucketProperties(n=2))
    assert one.bucket_id == two.bucket_id == one.merge(two).bucket_id
    assert one.merge(two).properties == BucketProperties(n=2)


def test_a_delete_beats_a_change_of_the_same_generation() -> None:
    """Otherwise a late change of its properties would bring back a deleted bucket."""
    made = Bucket("b").create(5, 1, BucketProperties())
    deleted, changed = made.delete(6), made.change(9, BucketProperties(n=1))
    assert not deleted.merge(changed).exists
    assert not changed.merge(deleted).exists


def test_a_bucket_that_is_created_again_starts_empty() -> None:
    """Each generation has a bucket id of its own, and no two names share one."""
    first = Bucket("b").create(1, 1, BucketProperties())
    second = first.delete(2).create(3, 3, BucketProperties())
    assert second.merge(first.delete(9)) == second
    others = {Bucket(name, g).bucket_id for name in ("b", "c", "1:b") for g in range(5)}
    assert len(others) == 15
    assert all(len(i) == BUCKET_ID_BYTES for i in others)


def test_changes_to_different_configuration_entries_are_both_kept() -> None:
    """Programs that set up a bucket make several such calls at once."""
    made = Bucket("b").create(1, 1, BucketProperties(n=2))
    one = made.change(1, made.properties.with_documents(5, {"tags": "a"}))
    two = made.change(1, made.properties.with_documents(6, {"cors": "b"}))
    three = made.change(7, BucketProperties(n=3))
    for first, second, third in itertools.permutations((one, two, three)):
        properties = first.merge(second).merge(third).properties
        assert (properties.document("tags"), properties.document("cors")) == ("a", "b")
        assert properties.n == 3


def test_later_creation_keeps_only_its_own_configuration() -> None:
    """The other one may come from a node that slept, and make the bucket public."""
    public = BucketProperties().with_documents(0, {"acl": "public-read"})
    late = Bucket("b").create(5, 1, public)
    present = Bucket("b").create(9, 2, BucketProperties())
    changed = present.change(9, present.properties.with_documents(10, {"tags": "a"}))
    for states in itertools.permutations((late, present, changed)):
        merged = states[0].merge(states[1]).merge(states[2])
        assert [document.name for document in merged.properties.documents] == ["tags"]


def test_a_restored_bucket_has_its_properties_until_a_client_creates_it_again() -> None:
    old = Bucket("b").create(1, 1, BucketProperties().with_documents(0, {"tags": "a"}))
    closing = old.change(1, old.properties.with_documents(2, {CLOSING: "1"}))
    restored = closing.delete(3).restore()
    assert restored.exists
    assert restored.properties.document("tags") == "a"
    assert restored.properties.document(CLOSING) == ""
    created = closing.delete(3).create(9, 9, BucketProperties(n=1))
    assert restored.merge(created) == created.merge(restored) == created


def test_deleted_configuration_entry_is_not_resurrected() -> None:
    made = Bucket("b").create(1, 1, BucketProperties())
    old = made.change(1, made.properties.with_documents(5, {"tags": "a"}))
    new = old.change(1, old.properties.with_documents(6, {"tags": ""}))
    assert old.merge(new).properties.document("tags") == ""


def test_large_bucket_states_are_split_across_messages() -> None:
    large = BucketProperties(documents=(Document("policy", 1, "x" * 400_000),))
    buckets = [Bucket(f"b{i}").create(1, 1, large) for i in range(5)]
    assert fit_into_message(buckets) == tuple(buckets[:2])
    assert len(fit_into_message([Bucket("b")] * 2 * PAGE_BUCKETS_MAX)) == PAGE_BUCKETS_MAX
