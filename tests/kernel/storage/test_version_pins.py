"""Which chunks of a dropped version stay for its readers."""

from itertools import product

import pytest

from dynamo.kernel.storage.records import version_pins
from dynamo.kernel.storage.records.version_pins import (
    DroppedChunkList,
    LeasedRange,
    VersionPinTracker,
)
from tests.support.disk import draft


def make_file(key, letters, counter=1):
    """Return a dropped version with one chunk for each letter."""
    chunks = tuple(letter.encode() for letter in letters)
    version = draft("write", b"", *chunks).with_dot("n1", counter, 1)
    return DroppedChunkList((b"bucket", key), chunks, version)


FILE = make_file(b"file", "abcd")
FRAGMENT = FILE._replace(version=None)
OTHER_FILE = make_file(b"other", "efgh")


def lease(file, first=0, stop=4):
    return LeasedRange((file.record_id, file.version.id), first, stop, file.chunks[first], 0.0)


def list_pinned(tracker):
    return "".join(letter for letter in "abcdefgh" if tracker.is_pinned(letter.encode()))


def test_exactly_the_ranges_of_all_readers_are_pinned():
    for ranges in product([(0, 1), (0, 3), (1, 2), (2, 4), (3, 4)], repeat=3):
        tracker = VersionPinTracker()
        for reader, bounds in zip("xyz", ranges, strict=True):
            assert not tracker.renew(reader, lease(FILE, *bounds))
        assert tracker.keep(FILE)
        leased = "".join("abcd"[first:stop] for first, stop in ranges)
        assert set(list_pinned(tracker)) == set(leased)


def test_a_version_stays_until_its_last_reader_ends():
    tracker = VersionPinTracker({"first": lease(FILE)})
    name = lease(FILE).name
    tracker.keep(FILE)
    assert tracker.renew("second", lease(FILE, 2))
    assert tracker.renew("first", None)
    assert not tracker.renew("third", lease(OTHER_FILE))
    assert (list_pinned(tracker), tracker.find_version(name)) == ("cd", FILE.version)
    tracker.unpin(b"c")
    assert list_pinned(tracker) == "d"
    assert tracker.renew("second", None)
    assert (list_pinned(tracker), tracker.find_version(name)) == ("", None)


@pytest.mark.parametrize(
    ("dropped", "pinned"),
    [
        (FRAGMENT, "bcd"),
        (FRAGMENT._replace(chunks=OTHER_FILE.chunks), ""),
        (make_file(b"other", "abcd"), ""),
        (make_file(b"file", "abcd", counter=2), ""),
    ],
    ids=["own fragment", "other fragment", "other file", "other version"],
)
def test_a_lease_keeps_only_its_version_and_its_fragments(dropped, pinned):
    tracker = VersionPinTracker({"reader": lease(FILE, 1)})
    assert tracker.keep(dropped) == bool(pinned)
    assert list_pinned(tracker) == pinned


@pytest.mark.parametrize("drops", list(product([FILE, FRAGMENT], repeat=2)))
def test_a_list_counts_once_and_the_oldest_is_forgotten_at_the_limit(monkeypatch, drops):
    monkeypatch.setattr(version_pins, "KEPT_DIGESTS_MAX", 4)
    tracker = VersionPinTracker({"first": lease(FILE), "second": lease(OTHER_FILE)})
    for dropped in drops:
        tracker.keep(dropped)
    assert list_pinned(tracker) == "abcd"
    tracker.keep(OTHER_FILE)
    assert list_pinned(tracker) == "efgh"
