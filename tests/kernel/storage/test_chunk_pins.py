"""A chunk is freed when its last use has ended, and not before."""

from collections import OrderedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.storage.records import chunk_pins
from dynamo.kernel.storage.records.chunk_pins import IDLE_CHECKS_MAX, ChunkPinTracker

DIGESTS = [b"a", b"b", b"c", b"d"]
SOME = st.lists(st.sampled_from(DIGESTS), max_size=5)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("read"), st.sampled_from("xyz"), SOME),
        st.tuples(st.just("upload"), st.sampled_from("xyz"), SOME),
        st.tuples(st.just("end"), st.sampled_from("xyz"), SOME),
        st.tuples(st.just("store"), st.sampled_from("xyz"), SOME),
        st.tuples(st.just("drop"), st.just(""), SOME),
    ),
    max_size=40,
)


@given(STEPS)
def test_no_chunk_is_freed_while_it_is_in_use(steps: list[tuple[str, str, list[bytes]]]) -> None:
    """The events may come in any order. When all uses have ended, no chunk is kept."""
    uses = ChunkPinTracker()
    uploads: set[tuple[str, bytes]] = set()
    for what, who, digests in steps:
        freed: list[bytes] = []
        if what == "read":
            freed = uses.renew_reader(who, digests, 1.0)
        elif what == "upload":
            for digest in digests:
                freed += uses.pin_for_upload(digest, who.encode())
                uploads.add((who, digest))
        elif what == "end":
            freed = uses.unpin_aborted_upload(digests, who.encode())
            uploads -= {(who, digest) for digest in digests}
        elif what == "store":
            freed = uses.unpin_stored_version(who.encode(), digests)
            uploads -= {(who, digest) for digest in digests}
        else:
            freed = uses.retain_pinned(digests)
        assert not any(uses.is_pinned(digest) for digest in freed)
        assert all(uses.is_pinned(digest) for _, digest in uploads)
    uses.expire(1.0)
    for who in "xyz":
        uses.unpin_aborted_upload(DIGESTS, who.encode())
    assert len(uses) == 0
    assert not any(uses.is_pinned(digest) for digest in DIGESTS)


def test_a_reader_that_is_not_renewed_expires() -> None:
    uses = ChunkPinTracker()
    uses.renew_reader("x", [b"a", b"b"], 10.0)
    assert uses.retain_pinned([b"a"]) == []
    assert uses.expire(9.9) == []
    assert uses.expire(10.0) == [b"a"]
    assert not uses.may_expire


def test_idle_upload_expires_and_an_active_one_does_not() -> None:
    uses = ChunkPinTracker()
    uses.pin_for_upload(b"a", b"dead")
    uses.pin_for_upload(b"b", b"slow")
    uses.retain_pinned([b"a", b"b"])
    freed = []
    for look in range(3 * IDLE_CHECKS_MAX):
        freed.append(uses.expire(1000.0 * look))
        uses.renew_upload(b"slow")
    assert freed.pop(IDLE_CHECKS_MAX) == [b"a"]
    assert not any(freed)
    assert uses.is_pinned(b"b")


def test_a_chunk_is_freed_when_its_reader_no_longer_needs_it() -> None:
    uses = ChunkPinTracker()
    uses.renew_reader("x", [b"a", b"b"], 10.0)
    uses.retain_pinned([b"a", b"b"])
    assert uses.renew_reader("x", [b"b"], 20.0) == [b"a"]
    assert uses.renew_reader("x", [], 0.0) == [b"b"]


def test_slow_readers_cannot_fill_the_disk() -> None:
    """Above the limit, the oldest chunks are freed although a reader needs them."""
    uses = ChunkPinTracker(retained_max=2)
    uses.renew_reader("x", DIGESTS, 10.0)
    assert uses.retain_pinned(DIGESTS[:3]) == [b"a"]
    assert uses.retain_pinned(DIGESTS[3:]) == [b"b"]
    assert (len(uses), uses.freed_early) == (2, 2)


def test_two_upload_attempts_pin_a_chunk_separately() -> None:
    """A client may retry while its first upload is being cleaned up. That must not free the chunks
    of the retry."""
    uses = ChunkPinTracker()
    uses.pin_for_upload(b"a", b"write 1")
    uses.pin_for_upload(b"a", b"write 2")
    assert uses.unpin_aborted_upload([b"a"], b"write 1") == []
    assert uses.is_pinned(b"a")
    uses.retain_pinned([b"a"])
    assert uses.unpin_aborted_upload([b"a"], b"write 2") == [b"a"]


def test_a_stored_version_ends_all_uploads_of_its_write_and_no_others() -> None:
    """Another file with the same chunk may come and go during an upload."""
    uses = ChunkPinTracker()
    for upload in (b"write 1", b"write 2", b"other 1", b""):
        uses.pin_for_upload(b"a", upload)
    assert uses.unpin_stored_version(b"write", [b"a"]) == []
    assert uses.retain_pinned([b"a"]) == []
    assert uses.unpin_stored_version(b"other", [b"a"]) == [b"a"]
    assert not uses.is_pinned(b"a")


def test_any_record_releases_the_pin_of_a_transferred_chunk() -> None:
    uses = ChunkPinTracker()
    uses.pin_for_upload(b"a")
    assert uses.unpin_stored_version(b"write", [b"a"]) == []
    assert not uses.is_pinned(b"a")


def test_uploads_that_never_end_are_forgotten_one_after_another() -> None:
    """Their nodes have died. A chunk that others keep storing is not forgotten for that."""
    uses = ChunkPinTracker(uploads_max=3)
    uses.pin_for_upload(b"a", b"1")
    uses.pin_for_upload(b"a", b"2")
    uses.pin_for_upload(b"b", b"3")
    uses.retain_pinned([b"a", b"b"])
    assert uses.pin_for_upload(b"c", b"4") == []
    assert uses.is_pinned(b"a")
    assert uses.pin_for_upload(b"c", b"5") == [b"a"]
    assert uses.is_pinned(b"b")


def test_on_a_full_disk_only_uploads_that_are_not_renewed_expire() -> None:
    uses, freed = ChunkPinTracker(), list[bytes]()
    uses.pin_for_upload(b"a", b"renewed")
    uses.pin_for_upload(b"b", b"ended")
    for _ in range(10):
        freed += uses.retain_pinned(uses.handle_disk_full()) + uses.expire(0.0)
        uses.renew_upload(b"renewed")
    assert (freed, uses.is_pinned(b"a")) == ([b"b"], True)


@pytest.mark.parametrize("is_full", [False, True])
def test_abandoned_replication_expires_while_other_chunks_arrive(monkeypatch, is_full) -> None:
    hour = chunk_pins.ABANDONED_CHECKS
    monkeypatch.setattr(chunk_pins, "REPLICATION_PIN_CHECKS", 2 * hour)
    uses = ChunkPinTracker(uploads_max=2)
    uses.pin_for_upload(b"evicted")
    uses.pin_for_upload(b"abandoned")
    if is_full:
        uses.retain_pinned(uses.handle_disk_full())
    freed = {}
    for check in range(1, 4 * hour):
        uses.pin_for_upload(b"current")
        freed |= dict.fromkeys(uses.expire(0.0), check)
    assert freed == {b"abandoned": IDLE_CHECKS_MAX + 1 if is_full else 3 * hour}
    assert not uses.evicted, "or the sweep would wait forever"


def test_a_chunk_stays_until_its_last_reader_has_ended() -> None:
    uses = ChunkPinTracker()
    uses.renew_reader("x", [b"a", b"a"], 10.0)
    uses.renew_reader("y", [b"a"], 20.0)
    uses.retain_pinned([b"a"])
    assert uses.expire(10.0) == []
    assert uses.expire(20.0) == [b"a"]


def test_an_abandoned_upload_does_not_free_the_chunk_of_a_running_one() -> None:
    uses = ChunkPinTracker()
    for upload in (b"abandoned", b"running"):
        uses.pin_for_upload(b"a", upload)
    for _ in range(chunk_pins.ABANDONED_CHECKS + 2):
        uses.renew_upload(b"running")
        assert uses.expire(0.0) == []
    assert uses.upload_pins == 1


def test_a_full_disk_takes_chunks_from_readers_but_not_from_uploads() -> None:
    uses = ChunkPinTracker()
    uses.renew_reader("x", [b"a", b"b"], 10.0)
    uses.pin_for_upload(b"b", b"upload")
    uses.retain_pinned([b"a", b"b"])
    assert uses.handle_disk_full() == [b"a"]


def test_the_oldest_pin_is_found_without_passing_the_evicted_ones() -> None:
    """A plain dict would pass them inside the interpreter, where no counter sees it."""
    pins = ChunkPinTracker(uploads_max=2)
    for number in range(5):
        pins.pin_for_upload(bytes([number]), b"upload")
    assert [pins.is_pinned(bytes([number])) for number in range(5)] == [False] * 3 + [True] * 2
    assert isinstance(pins.uploads, OrderedDict)
    assert isinstance(pins.retained, OrderedDict)
