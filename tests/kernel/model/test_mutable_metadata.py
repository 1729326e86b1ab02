"""Notes of versions, which clients change while others replace the version."""

import itertools
from collections.abc import Iterable
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.documents import Document, make_documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LOCKS
from dynamo.kernel.model.record import EMPTY, Record, Version, make_draft
from dynamo.kernel.storage.row_codec import Codec

REPLICAS = ("a", "b", "c")
RECORD = Codec(Record)
STEPS = st.lists(
    st.tuples(
        st.sampled_from(["write", "tag", *LOCKS, "remove", "remove", "merge", "merge"]),
        st.sampled_from(REPLICAS),
        st.sampled_from(REPLICAS),
    ),
    max_size=20,
)


def write(number: int) -> Version:
    return make_draft(write=b"w%d" % number, size=1, etag=f"e{number}", body=b"x")


def play(
    steps: list[Any],
) -> tuple[dict[str, Record], dict[int, dict[str, str]], dict[int, dict[str, int]]]:
    """Return the replicas' records, and two dictionaries by the stamp of each version.

    The first has the last notes of the version. The second has the versions that were removed, each
    with the last state of each lock that was known then.
    """
    records = dict.fromkeys(REPLICAS, EMPTY)
    notes: dict[int, dict[str, str]] = {}
    removed: dict[int, dict[str, int]] = {}
    for stamp, (kind, at, other) in enumerate(steps, 1):
        held = records[at]
        if kind == "merge":
            records[at] = held.merge(records[other], latest=True)
            continue
        draft = write(stamp)
        if kind != "write":
            if not held.siblings():
                continue
            version = held.siblings()[0]
            if kind == "remove":
                seen = removed.setdefault(version.stamp, {})
                for note in version.notes:
                    seen[note.name] = max(note.stamp, seen.get(note.name, 0))
                draft = version.removal(b"r%d" % stamp, stamp)
            else:
                notes.setdefault(version.stamp, {})[kind] = str(stamp)
                note = Document(kind, stamp, str(stamp))
                draft = version.change(b"n%d" % stamp, (note,))
        records[at] = held.put(draft, actor=at, stamp=stamp, latest=True)
    return records, notes, removed


def merged(records: Iterable[Record]) -> Record:
    result = EMPTY
    for record in records:
        result = result.merge(record, latest=True)
    return result


@given(STEPS)
def test_metadata_update_is_never_lost_and_never_beats_a_newer_version(steps: list[Any]) -> None:
    records, notes, removed = play(steps)
    newest = max((i for i, step in enumerate(steps, 1) if step[0] == "write"), default=0)
    if not newest:
        return
    end = merged(records.values())
    (version,) = end.versions
    assert version.stamp == newest
    texts = notes.get(newest, {})
    for name, text in texts.items():
        assert text_of(version.notes, name) == text
    seen = removed.get(newest)
    assert version.deleted == (
        seen is not None and all(int(texts.get(lock, 0)) <= seen.get(lock, 0) for lock in LOCKS)
    )
    assert version.body == (b"" if version.deleted else b"x")


@given(STEPS)
def test_replicas_agree_in_whatever_order_they_exchange_changes(steps: list[Any]) -> None:
    records, notes, removed = play(steps)
    a, b, c = records.values()
    ends = [merged(order) for order in itertools.permutations(records.values())]
    ends.append(a.merge(b.merge(c, latest=True), latest=True))
    assert len({(v.deleted, v.notes) for end in ends for v in end.versions}) <= 1
    if any(lock in notes.get(stamp, {}) for stamp in removed for lock in LOCKS):
        # The replicas may keep different states of a version that was locked while somebody removed
        # it. They agree when they have exchanged these too.
        ends = [merged(ends), merged(reversed(ends))]
    assert len({RECORD.encode(end) for end in ends}) == 1
    assert len({fingerprint(b"k", end) for end in ends}) == 1
    assert ends[0].merge(a, latest=True) == ends[0]


def test_different_mutable_metadata_gives_different_fingerprints() -> None:
    """Otherwise anti-entropy would not notice that an owner missed a change."""
    version = Version("a", 1, 5, b"w", 0, "e")
    noted = Version("a", 1, 5, b"w", 0, "e", notes=make_documents({"tags": "x"}, 7))
    one, other = Record({"a": 1}, (version,)), Record({"a": 1}, (noted,))
    assert fingerprint(b"k", one) != fingerprint(b"k", other)
    assert not one.has_same_versions(other)
    assert one.merge(other, latest=True).versions == (noted,)


def test_mutable_metadata_of_a_sibling_can_change() -> None:
    """The change replaces the version that it was made from, and no other."""
    one = EMPTY.put(write(1), actor="a", stamp=1)
    two = one.put(write(2), actor="b", stamp=2, context={})
    draft = one.versions[0].change(b"n", make_documents({"tags": "x"}, 3))
    changed = two.put(draft, actor="a", stamp=3, context=one.context)
    assert [(v.stamp, text_of(v.notes, "tags")) for v in changed.siblings()] == [(2, ""), (1, "x")]


def test_a_removed_version_keeps_nothing_of_its_content() -> None:
    """Otherwise a removed delete marker would still look like one."""
    draft = make_draft(write=b"w", size=1, etag="e", content_type="text/plain", meta={"a": "b"})
    held = EMPTY.put(draft, actor="b", stamp=1, latest=True)
    for remover in ("a", "c"):
        removal = held.versions[0].removal(b"r", 2)
        (gone,) = held.put(removal, actor=remover, stamp=2, latest=True).versions
        assert (gone.deleted, gone.size, gone.content_type, gone.meta) == (True, 0, "", {})
