"""Tests of the oracle's checks of a cluster at rest, on histories made by hand."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import attrs
import msgspec
import pytest

from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.chunk_pins import ChunkPinTracker
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from sim.clients.http_client import Response
from sim.oracle.listings import ListingChecker
from sim.oracle.quiescent import TIMERS_MAX, QuiescentStateChecker
from sim.oracle.ring_changes import RingChangeChecker
from sim.world.history import ObservedRead
from sim.world.schedule import START_S
from tests.sim.test_oracle_disk_registry import Spoilt, put
from tests.sim.test_oracle_operations import Run
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


@attrs.define
class Rest(QuiescentStateChecker):
    """The checks, with both drives as the owners of every row."""

    def owners(self, row: bytes) -> tuple[str, ...]:
        return ("n1", "n2")


def unchanged(run: Run) -> RingChangeChecker:
    """Return the checks of a ring that does not change."""
    nobody: Any = None
    return RingChangeChecker(nobody, run.live)


def rest(run: Run, **more: Any) -> QuiescentStateChecker:
    nobody: Any = None
    return Rest(nobody, run.live, nobody, rings=unchanged(run), **more)


def judge(run: Run, shown: str, bucket: str = "strict") -> list[str]:
    """Return the violations of this read at rest."""
    before = len(run.broken())
    read = ObservedRead(bucket, "k", 0, "n1", 90, 91, frozenset(shown.split()), r=1)
    rest(run).check_read(read)
    return run.broken()[before:]


def test_an_acknowledged_version_that_is_not_shown_is_a_violation() -> None:
    """Invariant I1."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("w2", 2, 3, seen=("w1",))
    run.did("w3", 2, 3)
    assert judge(run, "w2 w3") == []
    assert judge(run, "w2") == ["I1"]
    run.registry.losses.lost_writes.add("w3")
    assert judge(run, "w2") == []
    assert run.live.exemptions == {"disk lost": 1}


def test_a_deleted_version_that_is_shown_is_a_violation() -> None:
    """Invariant I3."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("d", 2, 3, seen=("w1",), is_delete=True)
    assert judge(run, "") == []
    assert judge(run, "w1") == ["I3"]


def test_a_lost_disk_excuses_only_deletes_that_no_other_disk_knew() -> None:
    run = Run()
    write = run.did("w1", 0, 1)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    run.keep("n1", put(Record(), draft))
    run.did("d", 2, 3, seen=("w1",), is_delete=True)
    assert judge(run, "w1") == ["I3"]
    run.registry.losses.lost_contexts[run.row()] = [{"n2": 4}]
    assert judge(run, "w1") == ["I3"]
    run.registry.losses.lost_contexts[run.row()] = [{"n1": 1}]
    assert judge(run, "w1") == []


@pytest.mark.parametrize("end", ["wiped", "removed"])
@pytest.mark.parametrize("also", [True, False])
def test_a_delete_is_lost_with_the_only_disk_that_knew_it(end: str, also: bool) -> None:
    """This can happen with W=1. If another disk knows the delete too, the file stays deleted."""
    run = Run()
    write = run.did("w1", 0, 1)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    stored = put(Record(), draft)
    for name in ("n1", "n2"):
        run.keep(name, stored)
    run.did("d", 2, 3, seen=("w1",), is_delete=True, w=1)
    deleted = Record(stored.context)
    run.keep("n1", deleted)
    run.watch("n3")
    if also:
        run.keep("n3", deleted, table="held")
    assert judge(run, "w1") == ["I3"]
    if end == "wiped":
        run.registry.reload_drive("n1", Spoilt())
    else:
        run.registry.record_lost_row(
            run.row(), run.registry.mirrors.pop("n1").merged_record(run.row())
        )
    assert judge(run, "w1") == (["I3"] if also else [])
    assert run.live.exemptions == ({} if also else {"disk lost": 1})


def test_a_file_that_was_created_again_after_a_delete_must_be_shown() -> None:
    """Invariants I4 and I1."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("d", 2, 3, seen=("w1",), is_delete=True)
    run.did("w2", 4, 5)
    assert judge(run, "w2") == []
    assert judge(run, "") == ["I22", "I1", "I4"]


def test_lww_bucket_shows_only_the_newest_version() -> None:
    """The newest version has the highest stamp on any disk."""
    run = Run()
    run.history.writes_by_file[("latest", "k")] = []
    assert judge(run, "", "latest") == []
    assert judge(run, "w1", "latest") == ["I1"]


def test_different_records_at_the_owners_are_found() -> None:
    """Invariant I6."""
    run = Run()
    first = put(Record(), run.write("w1"))
    run.keep("n1", first)
    assert rest(run).diverged_rows([run.row()]) == [run.row()]
    run.keep("n2", first)
    assert rest(run).diverged_rows([run.row()]) == []


def test_without_anti_entropy_one_owner_may_have_a_purged_tombstone_again() -> None:
    """Invariant I6. A read during the purge gave it back. Later writes may add to it."""
    run, tombstone = Run(), Record({"n1": 1})
    draft = run.write("w1")
    run.keep("n1", tombstone)
    run.keep("n2", Record())
    alone = rest(run, hints_only=True)
    assert alone.diverged_rows([run.row()]) == [run.row()], "it was never purged"
    run.drop("n1")
    run.keep("n1", tombstone)
    assert alone.diverged_rows([run.row()]) == []
    assert rest(run).diverged_rows([run.row()]) == [run.row()]
    run.keep("n1", put(tombstone, draft, "n2"))
    assert alone.diverged_rows([run.row()]) == [run.row()]
    run.keep("n2", put(Record(), draft, "n2"))
    assert alone.diverged_rows([run.row()]) == []
    assert run.broken() == []


def test_version_revived_by_a_restored_disk_is_excused_in_lww_buckets() -> None:
    """Invariant I1. The tombstone was purged, so no node knew that the version was deleted."""
    run = Run()
    run.history.writes_by_file[("latest", "k")] = []
    assert judge(run, "w1", "latest") == ["I1"]
    run.registry.losses.restored_writes.add("w1")
    assert judge(run, "w1", "latest") == []
    assert run.live.exemptions == {"put back": 1}


class StubNode:
    """A world with one host, as far as the checks of chunks, timers and totals need it."""

    def __init__(self) -> None:
        self.chunks: dict[bytes, float] = {}
        self.pending_calls: list[str] = []
        self.meta: dict[bytes, bytes] = {}
        self.start_count = 1
        self.pins = ChunkPinTracker()
        self.drive = self.reactor = self.machine = self.schedule = self.node = self.records = self
        self.kernel = self.background = self.runner = self
        self.state = "idle"
        self.hosts = {"n1": self, "n2": self}
        self.endpoints: list[int] = []
        self.now = 0.0

    def status(self, task: str) -> StubNode:
        return self

    def view(self) -> StubNode:
        return self

    def get(self, table: str, key: bytes) -> bytes | None:
        return self.meta.get(key)

    def scan(self, table: str, *bounds: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Return no rows: this node has counted no files."""
        return iter(())

    def stored_at(self, digest: bytes) -> float | None:
        at = self.chunks.get(digest)
        return None if at is None else at + START_S

    def pending_names(self, reactor: object) -> list[str]:
        return self.pending_calls


def at_rest(run: Run) -> tuple[Any, Any]:
    there: Any = StubNode()
    return Rest(there, run.live, there, rings=unchanged(run)), there


def test_a_chunk_that_no_record_references_any_more_must_be_deleted() -> None:
    """Invariant I6. A chunk that was stored later may stay, because its write may have failed."""
    run = Run()
    checks, there = at_rest(run)
    run.registry.mirrors["n1"].unreferenced_at[b"chunk"] = 10.0
    checks.check_chunks_freed("n1")
    there.chunks[b"chunk"] = 11.0
    checks.check_chunks_freed("n1")
    assert run.broken() == []
    there.chunks[b"chunk"] = 9.0
    checks.check_chunks_freed("n1")
    assert run.broken() == ["I6"]


def test_a_chunk_of_a_running_download_may_stay() -> None:
    """The node that reads it may have died, and is given some time."""
    run = Run()
    checks, there = at_rest(run)
    run.registry.mirrors["n1"].unreferenced_at[b"chunk"] = 10.0
    there.chunks[b"chunk"] = 9.0
    there.pins.renew_reader("reader", [b"chunk"], 300.0)
    checks.check_chunks_freed("n1")
    assert run.broken() == []
    assert run.live.exemptions == {"chunks of a download": 1}


def test_the_checks_wait_for_a_chunk_only_while_its_node_cannot_know_that_it_is_unused() -> None:
    run = Run()
    checks, there = at_rest(run)
    there.state = "running"
    assert not checks.is_freeing_chunks()
    run.registry.mirrors["n1"].unreferenced_at[b"chunk"] = 10.0
    there.chunks[b"chunk"] = 9.0
    assert checks.is_freeing_chunks()
    there.state = "idle"
    there.pins.pin_for_upload(b"chunk", b"of a client")
    assert not checks.is_freeing_chunks()
    there.pins.pin_for_upload(b"chunk")
    assert checks.is_freeing_chunks()


def test_a_chunk_of_a_corrupt_record_may_stay_until_the_next_start() -> None:
    run = Run()
    checks, there = at_rest(run)
    mirror = run.registry.mirrors["n1"]
    mirror.unreferenced_at[b"chunk"] = 10.0
    there.chunks[b"chunk"] = 9.0
    mirror.pinned_chunks.add(b"chunk")
    run.live.damaged_starts["n1"] = 1
    checks.check_chunks_freed("n1")
    assert run.broken() == []
    assert run.live.exemptions == {"chunks after damage": 1}
    there.start_count = 2
    there.meta[actor_epochs.RECOUNT_REQUEST] = b""  # The record was still corrupt at that start.
    checks.check_chunks_freed("n1")
    assert run.broken() == []
    there.meta.clear()
    checks.check_chunks_freed("n1")
    assert run.broken() == ["I6"]


def test_only_the_chunks_of_a_corrupt_row_are_excused() -> None:
    run = Run()
    draft = msgspec.structs.replace(run.write("w1"), body=b"", chunk_size=30, chunks=(b"d" * 32,))
    record, row = put(Record(), draft), run.row()
    run.keep("n1", record)
    run.keep("n2", record)
    data = RECORD_ROWS["records"].encode(row, record)
    assert run.registry.reload_drive("n1", Spoilt({row: data[:-1]}))
    assert not run.registry.reload_drive("n2", Spoilt({row: data}))
    assert not run.registry.reload_drive("n2", Spoilt())
    assert run.registry.mirrors["n1"].pinned_chunks == {b"d" * 32}
    assert run.registry.mirrors["n2"].pinned_chunks == set()


def test_quiescent_node_has_few_pending_timers() -> None:
    """Invariant I18. One timer for each connection is allowed, and a few more."""
    run = Run()
    checks, there = at_rest(run)
    there.endpoints = [1, 2]
    there.pending_calls = ["late"] * (TIMERS_MAX + 2)
    checks.check_timers("n1")
    assert run.broken() == []
    there.pending_calls.append("late")
    checks.check_timers("n1")
    assert run.broken() == ["I18"]


def test_a_wrong_number_of_keys_is_a_violation() -> None:
    """Invariant I12."""
    run = Run()
    checks, there = at_rest(run)
    # The node's own doubt is no excuse without damage.
    there.meta[actor_epochs.RECOUNT_REQUEST] = b""
    first = put(Record(), run.write("w1"))
    run.keep("n1", first)
    listing = ListingChecker(checks)
    listing.check_totals("n1", (1, 30))
    assert run.broken() == []
    listing.check_totals("n1", (0, 30))
    assert run.broken() == ["I12"]
    run.live.damaged_starts["n1"] = 1
    listing.check_totals("n1", (0, 30))
    assert run.broken() == ["I12"]
    assert run.live.exemptions == {"totals after damage": 1}


class Reported(ListingChecker):
    """The checks of listings, for one node that reports these numbers of files one by one."""

    def __init__(self, run: Run, *counts: int) -> None:
        checks, there = at_rest(run)
        super().__init__(checks)
        self.counts, self.waited = list(counts), 0.0
        there.running, there.run_for, there.send_and_wait = lambda: ["n1"], self._wait, self._answer

    def _wait(self, seconds: float) -> None:
        self.waited += seconds

    def _answer(self, node: str, request: bytes) -> Response:
        told = {"name": "strict", "objects": self.counts.pop(0), "exact": True}
        return Response(200, {}, msgspec.json.encode({"buckets": [told]}))


def test_a_wrong_number_of_files_is_a_violation_unless_it_is_two_seconds_old() -> None:
    """Invariant I12."""
    run = Run()
    for counts in ((4,), (3, 4)):
        reported = Reported(run, *counts)
        reported.check_bucket_totals(Counter(strict=4))
        assert (run.broken(), reported.counts) == ([], [])
        assert reported.waited == (CACHE_S if len(counts) > 1 else 0.0)
    Reported(run, 3, 3).check_bucket_totals(Counter(strict=4))
    assert run.broken() == ["I12"]


def test_a_corrupt_row_excuses_no_total_of_another_bucket() -> None:
    """Invariant I12."""
    run = Run()
    run.live.damaged_starts["n1"] = 1
    Reported(run, 3, 3).check_bucket_totals(Counter(strict=4))
    assert run.broken() == ["I12"]


def test_two_writes_without_a_context_do_not_excuse_each_other() -> None:
    """Invariant I22. Either may replace the other, but one stays."""
    run = Run()
    run.did("w1", 0, 2, seen=None)
    run.did("w2", 1, 3, seen=None)
    assert judge(run, "w1") == judge(run, "w2") == []
    assert judge(run, "") == ["I22"]
    run.did("d", 2.5, 4, seen=None, is_delete=True)
    assert judge(run, "") == []
