"""Merkle trees of fingerprints, compared with plain sets of keys."""

from array import array
from functools import cache
from itertools import pairwise

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.api.partitions import position
from dynamo.kernel.merkle import LEAVES_IN_ALL, MASK, TreeShape, fingerprint, update_leaf
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.ring.ring import Ring, RingMember

SHAPES = st.sampled_from([1, 8, 1024, 4096, 2**15, 2**20]).map(TreeShape.for_partitions)
KEYS = st.binary(min_size=1, max_size=6)
STATES = st.dictionaries(KEYS, st.integers(1, 5), max_size=30)


def summand(key: bytes, state: int) -> int:
    """Return a fingerprint. It is the same only for the same key in the same state."""
    return fingerprint(key, Record({"n1": state}))


def leaf_of(shape: TreeShape, key: bytes) -> int:
    return shape.locate(position(b"bucket-1", key))[1]


def tree(shape: TreeShape, keys: dict[bytes, int]) -> array[int]:
    """Return the tree of these keys, as if all were in one partition."""
    leaves = shape.empty_leaves()
    for key, state in keys.items():
        update_leaf(leaves, leaf_of(shape, key), summand(key, state))
    return leaves


def descend(shape: TreeShape, mine: array[int], theirs: array[int]) -> tuple[list[int], int]:
    """Return the leaves that differ, and the number of hashes that were requested."""
    nodes, asked = [0], 1
    if shape.root(mine) == shape.root(theirs):
        return [], asked
    for level in range(shape.depth):
        children = shape.children(level, nodes)
        told = shape.hashes(theirs, level + 1, children)
        asked += len(children)
        nodes = shape.differing_nodes(mine, level + 1, children, told)
    return nodes, asked


@given(SHAPES, STATES, STATES)
def test_roots_are_equal_only_if_all_keys_and_states_are(
    shape: TreeShape, one: dict[bytes, int], other: dict[bytes, int]
) -> None:
    """A tree from which all keys were removed equals an empty one."""
    assert (shape.root(tree(shape, one)) == shape.root(tree(shape, other))) == (one == other)
    emptied = tree(shape, one)
    for key, state in one.items():
        update_leaf(emptied, leaf_of(shape, key), -summand(key, state))
    assert emptied == shape.empty_leaves()


@given(SHAPES, STATES, STATES)
def test_a_comparison_finds_exactly_the_leaves_that_differ(
    shape: TreeShape, one: dict[bytes, int], other: dict[bytes, int]
) -> None:
    """Only the children of differing nodes are requested."""
    unlike = {key for key in {*one, *other} if one.get(key) != other.get(key)}
    expected = sorted({leaf_of(shape, key) for key in unlike})
    found, asked = descend(shape, tree(shape, one), tree(shape, other))
    assert found == expected
    assert asked <= 1 + 16 * shape.depth * len(expected)


@given(SHAPES, STATES, st.lists(st.tuples(KEYS, st.integers(0, 5)), max_size=30))
def test_the_order_of_changes_does_not_matter(
    shape: TreeShape, before: dict[bytes, int], changes: list[tuple[bytes, int]]
) -> None:
    """A change adds the new fingerprint and subtracts the old one. State 0 means that the key is
    removed."""
    now, deltas = dict(before), []
    for key, state in changes:
        old = summand(key, now[key]) if key in now else 0
        new = summand(key, state) if state else 0
        deltas.append((leaf_of(shape, key), new - old))
        if state:
            now[key] = state
        else:
            now.pop(key, None)
    for order in (deltas, deltas[::-1]):
        leaves = tree(shape, before)
        for leaf, delta in order:
            update_leaf(leaves, leaf, delta)
        assert leaves == tree(shape, now)


@pytest.mark.parametrize("partitions", [1, 2, 64, 1024, 2**16, 2**20])
def test_leaves_cover_the_hash_space_without_gap_or_overlap(partitions: int) -> None:
    """Each leaf begins where the last one ends, and lies within one partition of the ring."""
    shape = TreeShape.for_partitions(partitions)
    ends = [0, partitions // 2, partitions - 1]
    cuts = [(p, leaf) for p in sorted(set(ends)) for leaf in range(shape.leaves)]
    for (p, leaf), (q, following) in pairwise(cuts):
        start, stop = shape.bounds(p, leaf)
        assert stop is not None
        assert shape.locate(start) == (p, leaf)
        assert shape.locate((int.from_bytes(stop, "big") - 1).to_bytes(8, "big")) == (p, leaf)
        if p == q:
            assert shape.bounds(q, following)[0] == stop
    assert shape.bounds(partitions - 1, shape.leaves - 1)[1] is None
    assert shape.bounds(0, 0)[0] == bytes(8)
    assert shape.leaves in (16, 32, 64, 128, 256)
    assert shape.leaves == 16 or shape.leaves * partitions <= LEAVES_IN_ALL


@cache
def ring_of(partitions: int) -> Ring:
    return Ring([RingMember("n1")], partitions, 1)


@given(st.sampled_from([1, 64, 1024, 2**13]), st.binary(min_size=8, max_size=8), KEYS)
def test_the_tree_and_the_ring_put_a_key_into_the_same_partition(
    partitions: int, bucket_id: bytes, key: bytes
) -> None:
    found, leaf = TreeShape.for_partitions(partitions).locate(position(bucket_id, key))
    assert found == ring_of(partitions).partition(bucket_id, key)
    assert 0 <= leaf < TreeShape.for_partitions(partitions).leaves


@given(SHAPES, st.lists(st.integers(-5, 300), max_size=5))
def test_tree_nodes_that_do_not_exist_have_no_children(shape: TreeShape, nodes: list[int]) -> None:
    """A peer may ask for any numbers."""
    for level in range(shape.depth):
        width = shape.leaves // shape.leaves_per_node(level)
        children = shape.children(level, nodes)
        assert all(
            0 <= child < shape.leaves // shape.leaves_per_node(level + 1) for child in children
        )
        assert (not children) == (not any(0 <= node < width for node in nodes))


def test_a_response_of_the_wrong_length_is_rejected() -> None:
    """If a peer leaves out hashes, this must not look as if it agreed on them."""
    shape = TreeShape.for_partitions(1024)
    with pytest.raises(ValueError, match="16 nodes"):
        shape.differing_nodes(shape.empty_leaves(), 1, list(range(16)), bytes(8 * 15))


ACTORS = st.sampled_from(["n1", "n2", "n3~2"])
WRITES = st.lists(st.tuples(ACTORS, st.booleans(), st.booleans()), min_size=1, max_size=6)


def record_of(writes: list[tuple[str, bool, bool]]) -> Record:
    record = Record()
    for number, (actor, deleted, aware) in enumerate(writes):
        draft = make_draft(write=b"%d" % number, size=1, etag="e", body=b"x")
        record = record.put(
            None if deleted else draft, actor=actor, stamp=number, context=None if aware else {}
        )
    return record


@given(WRITES, WRITES)
def test_fingerprints_are_equal_only_if_context_and_dots_are(
    one: list[tuple[str, bool, bool]], other: list[tuple[str, bool, bool]]
) -> None:
    """Another key has another fingerprint, even for the same record."""
    first, second = record_of(one), record_of(other)
    assert (fingerprint(b"k", first) == fingerprint(b"k", second)) == first.has_same_versions(
        second
    )
    assert fingerprint(b"k", first) != fingerprint(b"l", first)
    assert 0 <= fingerprint(b"k", first) <= MASK


def test_a_version_has_the_same_fingerprint_without_its_body() -> None:
    """A node computes it from the stored record, which may have no body."""
    record = record_of([("n1", False, True)])
    assert fingerprint(b"k", record) == fingerprint(b"k", record.strip())


def test_the_order_of_a_context_does_not_change_the_fingerprint() -> None:
    record = record_of([("n1", False, True), ("n2", False, True)])
    turned = msgspec.structs.replace(record, context=dict(reversed(record.context.items())))
    assert list(turned.context) != list(record.context)
    assert fingerprint(b"k", record) == fingerprint(b"k", turned)
