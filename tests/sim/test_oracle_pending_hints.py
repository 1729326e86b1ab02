"""Tests of the oracle's checks of reads while hints are pending or few nodes answer."""

import pytest

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records import hints
from dynamo.kernel.storage.row_codec import HINT, Hint
from sim.oracle.pending_hints import PendingHintChecker, VisibleVersions
from sim.oracle.visibility import VersionArrivalTracker
from tests.sim.test_oracle_disk_registry import MADE, Spoilt, put
from tests.sim.test_oracle_operations import Run
from tests.sim.test_oracle_quiescent import at_rest
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

DOT = (b"row", "n1", 1)
LATER = 2000.0


def test_a_version_is_everywhere_once_every_owner_has_it() -> None:
    arrivals = VersionArrivalTracker()
    arrivals.record_arrival(DOT, "n1", 5.0)
    assert not arrivals.is_on_all_owners(DOT, ("n1", "n2"), 10.0, {})
    arrivals.record_arrival(DOT, "n2", 8.0)
    assert arrivals.is_on_all_owners(DOT, ("n1", "n2"), 10.0, {})
    assert not arrivals.is_on_all_owners(DOT, ("n1", "n2"), 7.0, {})
    assert not arrivals.is_on_all_owners(DOT, (), 10.0, {})
    assert arrivals.is_on_all_owners(DOT, ("n1", "n2"), 10.0, {"n2": 9.0})
    assert not arrivals.is_on_all_owners(DOT, ("n1", "n2"), 10.0, {"n1": 9.0, "n2": 9.0})


def on_disks(run: Run, *names: str) -> None:
    """Put the write w1, which was acknowledged at second 1, on these drives."""
    write = run.did("w1", 0, 1)
    draft = run.write("w9")
    run.history.by_etag[draft.etag] = write
    for name in names:
        run.keep(name, put(Record(), draft))
    run.live.owners = lambda row: ("n1", "n2")


@pytest.mark.parametrize(
    ("disks", "well", "broken"),
    [(("n1", "n2"), True, ["I9"]), (("n1", "n2"), False, []), (("n1",), True, [])],
)
def test_a_version_that_every_owner_has_is_in_every_read(
    disks: tuple[str, ...], well: bool, broken: list[str]
) -> None:
    """Invariant I9 with R=1. It holds while all nodes see each other."""
    run = Run()
    on_disks(run, *disks)
    run.nodes.is_all_up, run.nodes.all_up_since = lambda entry: well, 100.0
    run.read("w1", LATER, LATER + 1, r=1)
    assert run.broken() == []
    run.read("", LATER, LATER + 1, r=1)
    assert run.broken() == broken


def returned(run: Run, now: float = LATER) -> PendingHintChecker:
    checks, there = at_rest(run)
    there.now = now
    return PendingHintChecker(checks)


def shown(ids: str, r: int, *, newest: bool = False) -> VisibleVersions:
    return VisibleVersions("n2", ("strict", "k"), r, frozenset(ids.split()), newest)


def test_a_write_of_a_quorum_is_shown_as_soon_as_all_nodes_are_back() -> None:
    """Invariant I1, where R + W > N. A listing shows only one of several versions."""
    run = Run()
    on_disks(run, "n1")
    checks = returned(run)
    checks.check_current(shown("w1", 2), set())
    checks.check_current(shown("w1", 2, newest=True), set())
    checks.check_current(shown("", 1), set())
    assert run.broken() == []
    checks.check_current(shown("", 2), set())
    checks.check_current(shown("", 2, newest=True), set())
    assert run.broken() == ["I1", "I1"]


@pytest.mark.parametrize(
    ("holder", "away", "now", "known"),
    [
        ("n1", True, LATER, True),
        ("n1", True, 2.0, False),
        ("n1", False, LATER, False),
        ("n3", True, LATER, False),
    ],
    ids=["known", "not long ago", "was there all the time", "another write's hint"],
)
def test_an_owner_with_a_pending_hint_must_not_answer_that_a_file_is_missing(
    holder: str, away: bool, now: float, known: bool
) -> None:
    """Invariant I1 with R=1.

    The hint only counts if its node has the write, and if the owner was down at the time.
    """
    run = Run()
    on_disks(run, "n1")
    run.watch("n3")
    run.registry.is_seen_down = lambda name, other: away and (name, other) == (holder, "n2")
    place = hints.hint_row("n2", MADE.bucket_id, b"k")
    hint = HINT.encode(place, Hint(0, MADE.bucket_id, b"k"))
    run.commit(holder, "hints", place, None, hint)
    (write,) = run.history.writes_by_file["strict", "k"]
    assert returned(run, now).is_expected_by_owners(write) == known
    returned(run, now).check_current(shown("", 1), {write.id} if known else set())
    assert run.broken() == (["I1"] if known else [])


def test_a_hint_that_is_written_again_still_shows_that_its_target_was_down() -> None:
    run = Run()
    on_disks(run, "n1")
    place = hints.hint_row("n2", MADE.bucket_id, b"k")
    hint = HINT.encode(place, Hint(0, MADE.bucket_id, b"k"))
    row, *_ = next(iter(run.registry.dots["w1"]))
    for away, missed in ((True, True), (False, True)):
        run.registry.is_seen_down = lambda name, other, away=away: away  # type: ignore[misc]
        run.commit("n1", "hints", place, None, hint)
        assert run.registry.is_hinted_while_down((row, "n1", 1), "n2") == missed
    run.commit("n1", "hints", place, hint, None)
    assert not run.registry.is_hinted_while_down((row, "n1", 1), "n2")


def test_only_rows_with_a_hint_for_an_owner_are_read() -> None:
    """Without a hint, the row is left to anti-entropy."""
    run = Run()
    for key in ("told", "left", "lost"):
        run.keep("n1", put(Record(), run.write(f"w-{key}", key)), key=key)
    run.note("n1", "n2", "told")
    run.note("n1", "n3", "left")
    rows = [run.row(key) for key in ("told", "left", "lost")]
    assert returned(run).hinted_rows([*rows, b"nobody's"]) == [run.row("told")]


def test_a_replaced_version_is_not_shown_once_all_nodes_are_back() -> None:
    """Invariant I3."""
    run = Run()
    run.did("w1", 0, 1)
    run.did("w2", 2, 3, seen=("w1",))
    returned(run).check_current(shown("w2", 2), set())
    assert run.broken() == []
    returned(run).check_current(shown("w1 w2", 2), set())
    assert run.broken() == ["I3"]


def test_a_write_counts_as_readable_if_a_reachable_owner_has_it() -> None:
    """The number of partitioned nodes does not matter.

    An owner whose disk was damaged does not count. R owners that lack the write may answer alone.
    """
    run = Run()
    on_disks(run, "n1")
    (write,) = run.history.writes_by_file["strict", "k"]
    write.ended_at = 1001.0
    checks = returned(run)
    assert checks.must_be_visible(write, ("n2",), checks.idle_checks.world.schedule.now, 2)
    assert not checks.must_be_visible(write, ("n1",), checks.idle_checks.world.schedule.now, 2)
    assert checks.must_be_visible(write, ("n2", "n3"), checks.idle_checks.world.schedule.now, 1)
    assert not checks.must_be_visible(write, ("n3",), checks.idle_checks.world.schedule.now, 1)
    run.live.data_lost_at["n1"] = LATER
    assert not checks.must_be_visible(write, ("n2",), checks.idle_checks.world.schedule.now, 2)


def test_a_wiped_drive_holds_no_versions() -> None:
    run = Run()
    on_disks(run, "n1", "n2")
    run.registry.reload_drive("n1", Spoilt())
    assert run.registry.find_holders((run.row(), "n1", 1)) == ["n2"]
