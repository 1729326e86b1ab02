"""Rows for keys that are longer than the storage engine allows."""

from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.storage.disk.engine import KEY_BYTES_MAX, Transaction, prefix_upper_bound
from dynamo.kernel.storage.records import row_keys
from sim.world.memory_engine import MemoryEngine
from tests.support.examples import examples

BASE = b"baseBASE"
LENGTHS = st.sampled_from([1, 2, 469, 470, 471, 472, 939, 940, 941, 942, 1023, 1024])


@st.composite
def keys(draw: st.DrawFn) -> bytes:
    """Draw a key of up to 1024 bytes. Many keys share a long prefix."""
    size = draw(LENGTHS)
    head = draw(st.sampled_from([b"a", b"b", b"\x01", b"\xff"])) * size
    tail = draw(st.binary(max_size=3)).replace(b"\0", b"\x01")
    return (head[: size - len(tail)] + tail)[:1024] or b"a"


def filled(there: list[bytes], base: bytes = BASE) -> MemoryEngine:
    engine = MemoryEngine()

    def write(txn: Transaction) -> None:
        for key in there:
            row_keys.put_long_key_markers(txn, "records", base, key)
            txn.put("records", row_keys.row_key(base, key), key[::-1] or b"-")

    assert engine.commit([write]) == [None]
    return engine


@settings(max_examples=examples(300))
@given(st.lists(keys(), unique=True, max_size=20), keys(), st.booleans(), st.booleans())
def test_a_scan_visits_each_key_once_in_byte_order(
    there: list[bytes], start: bytes, begin_at_a_key: bool, just_behind: bool
) -> None:
    view = filled(there).view()
    if begin_at_a_key and there:
        start = there[len(start) % len(there)]
    if just_behind:
        start += b"\0"
    found = list(row_keys.walk_keys(view, "records", BASE, start))
    assert found == [(key, key[::-1]) for key in sorted(there) if key >= start]
    assert [key for key, _ in row_keys.walk_keys(view, "records", BASE)] == sorted(there)


@given(st.lists(keys(), unique=True, max_size=10), st.lists(keys(), unique=True, max_size=10))
def test_the_keys_of_two_buckets_do_not_mix(one: list[bytes], other: list[bytes]) -> None:
    engine = filled(one)
    neighbour = BASE[:-1] + bytes([BASE[-1] + 1])

    def write(txn: Transaction) -> None:
        for key in other:
            row_keys.put_long_key_markers(txn, "records", neighbour, key)
            txn.put("records", row_keys.row_key(neighbour, key), b"other")

    engine.commit([write])
    view = engine.view()
    assert [key for key, _ in row_keys.walk_keys(view, "records", BASE)] == sorted(one)
    assert [key for key, _ in row_keys.walk_keys(view, "records", neighbour)] == sorted(other)


@given(st.lists(keys(), unique=True, min_size=1, max_size=10), st.data())
def test_a_scan_skips_deleted_keys(there: list[bytes], data: st.DataObject) -> None:
    """The marker of a long key may stay behind."""
    gone = data.draw(st.sampled_from(there))
    engine = filled(there)
    engine.commit([lambda txn: txn.delete("records", row_keys.row_key(BASE, gone))])
    found = [key for key, _ in row_keys.walk_keys(engine.view(), "records", BASE)]
    assert found == sorted(set(there) - {gone})


@given(keys(), keys())
def test_each_key_has_its_own_row_of_a_legal_length(one: bytes, other: bytes) -> None:
    for base in (BASE, BASE * 2):
        assert (row_keys.row_key(base, one) == row_keys.row_key(base, other)) is (one == other)
        assert len(row_keys.row_key(base, one)) < KEY_BYTES_MAX


@given(st.binary(min_size=1, max_size=4), st.binary(max_size=6))
def test_the_end_of_a_prefix_range_excludes_all_other_keys(prefix: bytes, key: bytes) -> None:
    end = prefix_upper_bound(prefix)
    inside = prefix <= key and (end is None or key < end)
    assert inside is (key.startswith(prefix) or (key > prefix and key.startswith(prefix)))
    assert prefix_upper_bound(b"\xff\xff") is None
