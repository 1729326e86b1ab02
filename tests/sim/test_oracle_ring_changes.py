"""Tests of the oracle's checks of ring changes, on layouts and disks made by hand."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.config import build
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.record import Record
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.row_codec import CORRUPTED_ROWS, LAYOUT, META, STATE, CorruptedRow
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW
from sim.oracle.ring_changes import RingChangeChecker
from tests.sim.test_oracle_disk_registry import Spoilt, put
from tests.sim.test_oracle_operations import Run
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

N1, N2, N3, N4 = (RingMember(f"n{number}") for number in range(1, 5))
STEADY = Layout(1, 7, (N1, N2, N3))
COMING = Layout(2, 7, (N1, N2, N3), (N2, N3, N4), True)
GOING = Layout(3, 7, (N2, N3, N4), (N1, N2, N3))
AFTER = Layout(4, 7, (N2, N3, N4))
NEXT = Layout(5, 7, (N2, N3, N4), (N1, N2, N3, N4), True)
WORKS = {"stalled": False, "has_reserve": True}


class Changing(Run):
    """Four drives, whose nodes all run and see each other."""

    def __init__(self) -> None:
        super().__init__()
        listen = {"api": "10.0.0.1:8001", "cluster": "10.0.0.1:7001"}
        config = build({"cluster": {"partitions": 16}, "node": {"name": "n1"}, "listen": listen})
        self.names = ["n1", "n2", "n3", "n4"]
        self.up = set(self.names)
        views = {n: SimpleNamespace(name=n, layout=NONE) for n in self.names}
        for view in views.values():
            view.is_healthy = lambda name: name in self.up
            view.is_suspected = lambda name: False
            view.layouts = SimpleNamespace(acked_version=4, synced=0)
            view.joined = True
        whole = {n: SimpleNamespace(is_refilling=False) for n in self.names}
        nodes = {n: SimpleNamespace(view=views[n], node_state=whole[n]) for n in self.names}
        self.identities = whole
        self.views = views
        world: Any = SimpleNamespace(
            names=self.names,
            hosts={n: SimpleNamespace(node=nodes[n], config=config, drive=SimpleNamespace(**WORKS))
                   for n in self.names},
            absent={}, member_since={}, members=(),
            disks={n: SimpleNamespace(entries=()) for n in self.names},
            schedule=SimpleNamespace(now=-100.0),
            trace=SimpleNamespace(add=lambda *told: None),
        )  # fmt: skip
        world.present_nodes = lambda: [n for n in self.names if n not in world.absent]
        world.configured_members = lambda host: (host,)
        self.world = world
        self._hooks.update({n: self.registry.watch_drive(n) for n in ("n3", "n4")})
        self.rings = RingChangeChecker(world, self.live)
        self.registry.on_layout_adopted, self.registry.may_drop_record = (
            self.rings.record_adoption,
            self.rings.may_drop_record,
        )
        self.live.check_ring_quorums = self.rings.check_ring_quorums

    def adopt(self, layout: Layout, *names: str) -> None:
        """Let these nodes, or all, store the layout and use it."""
        for name in names or self.world.present_nodes():
            data = META.seal(LAYOUT_ROW, LAYOUT.encode(layout))
            self.commit(name, "meta", LAYOUT_ROW, None, data)
            self.views[name].layout = layout

    def put(self, *names: str) -> Record:
        """Return an acknowledged write that these nodes store."""
        write = self.did("w1", 0, 1, w=1)
        draft = self.write("w9")
        self.history.by_etag[draft.etag] = write
        self.history.writes_by_file.setdefault(("b", "k"), []).append(write)
        record = put(Record(), draft)
        for name in names:
            self.keep(name, record)
        return record


def test_two_different_layouts_of_one_version_are_a_violation() -> None:
    run = Changing()
    run.adopt(STEADY)
    run.adopt(COMING, "n1", "n2")
    assert run.broken() == []
    run.adopt(Layout(2, 7, (N1, N2, N3), (N1, N3), True), "n3")
    assert run.broken() == ["I16"]


def test_second_cluster_bootstrap_is_a_violation() -> None:
    run = Changing()
    run.adopt(STEADY)
    run.adopt(Layout(1, 8, (N4,)), "n4")
    assert run.broken() == ["I16"]


def test_a_leaving_node_must_not_be_the_only_one_with_a_write() -> None:
    """Only if the node is removed while it is down does the write count as lost."""
    for away, removed in ((False, ()), (True, ()), (True, ("n1",))):
        run = Changing()
        run.adopt(STEADY)
        run.put("n1")
        if away:
            run.up.discard("n1")
        for layout in (replace(COMING, removed=removed), replace(GOING, removed=removed), AFTER):
            run.adopt(layout, "n2", "n3", "n4")
        assert list(run.world.absent) == ["n1"]
        assert "n1" not in run.registry.mirrors
        assert run.broken() == ([] if removed else ["I16"])
        assert bool(run.registry.losses.lost_writes) == bool(removed)


def test_a_leaving_node_may_have_replicas_that_others_have_too() -> None:
    run = Changing()
    run.adopt(STEADY)
    run.put("n1", "n2")
    for layout in (COMING, GOING, AFTER):
        run.adopt(layout, "n2", "n3", "n4")
    assert run.broken() == []
    assert run.tally.exercised["I16"] > 0


def test_a_former_owner_may_drop_a_record_once_all_owners_have_it() -> None:
    """While the ring changes it drops nothing, except in a cleanup that began before."""
    for layout, holders, told in (
        (AFTER, ("n2", "n3", "n4"), []),
        (AFTER, ("n2", "n3"), ["I7"]),
        (GOING, ("n2", "n3", "n4"), ["I7"]),
        (NEXT, ("n2", "n3", "n4"), []),
    ):
        run = Changing()
        run.adopt(STEADY)
        run.put("n1", *holders)
        # Only n1 gets the layout. If the others had it too, n1 would count as removed.
        if layout is GOING:
            run.adopt(GOING, "n1")
        else:
            run.rings.current_layouts["n1"] = layout
            run.rings.previous_layouts["n1"] = AFTER
        run.drop("n1")
        assert run.broken() == told, (layout.stage, holders)


def test_a_former_owner_may_drop_a_record_that_is_corrupt_at_an_owner() -> None:
    """The owner repairs it from the others. If its disk was wiped, the record has to stay."""
    for left, told in ((b"rot", []), (None, ["I7"])):
        run = Changing()
        run.adopt(STEADY)
        record, row = run.put("n1", "n2", "n3", "n4"), run.row()
        run.registry.reload_drive("n2", Spoilt({} if left is None else {row: left}))
        if left is not None:
            aside = CORRUPTED_ROWS["records"].encode(
                row, CorruptedRow(Record(), left, is_unrecoverable=False)
            )
            run.commit("n2", "records", row, left, aside)
        run.rings.current_layouts["n1"] = run.rings.previous_layouts["n1"] = AFTER
        run.drop("n1")
        assert run.broken() == told
        run.keep("n2", record)
        assert not run.registry.mirrors["n2"].corrupt_records


def test_a_node_that_keeps_an_unowned_record_at_quiescence_is_a_violation() -> None:
    run = Changing()
    run.adopt(AFTER, "n2", "n3", "n4")
    run.put("n1", "n2", "n3", "n4")
    run.rings.check_no_strays([run.row()])
    assert run.broken() == ["I16"]
    assert run.rings.stray_holders(run.row()) == ["n1"]


def test_all_nodes_must_reach_one_steady_layout() -> None:
    run = Changing()
    run.adopt(COMING)
    assert run.rings.unsteady_reason().startswith("The last layout is ")
    run.adopt(GOING)
    run.adopt(AFTER, "n2", "n3")
    assert run.rings.unsteady_reason().startswith("n4 have not adopted ")
    run.adopt(AFTER, "n4")
    assert run.rings.unsteady_reason() == ""


def test_the_next_layout_must_wait_for_the_nodes_that_are_up() -> None:
    """It does not wait for a node that is down."""
    for up, told in ((True, ["I16"]), (False, [])):
        run = Changing()
        run.adopt(STEADY)
        run.adopt(COMING)
        run.views["n3"].layouts.acked_version = 1
        if not up:
            run.up.discard("n3")
        run.adopt(GOING, "n2")
        assert run.broken() == told
        run.views["n3"].layouts.acked_version = 3
        run.adopt(AFTER, "n2")
        assert run.broken() == told


def moved(*names: str) -> Changing:
    """Return a run in which these nodes had the write before the ring began to change."""
    run = Changing()
    run.adopt(STEADY)
    run.put(*names)
    run.world.schedule.now = 2000.0
    run.adopt(COMING)
    return run


def test_a_new_owner_must_have_a_key_when_reads_switch_to_the_new_ring() -> None:
    """It has to pull all data from before the moment when every node wrote to both rings.

    Data that only unreachable nodes have is excepted.
    """
    run = moved("n1")
    run.rings.transfer_checks.check_read_switch(COMING, {"n4"})
    run.rings.transfer_checks.check_read_switch(COMING, {"n1"})
    run.rings.transfer_checks.cutoff_at = 500.0
    run.rings.transfer_checks.check_read_switch(COMING, set())
    assert run.broken() == []
    run.rings.transfer_checks.cutoff_at = 2000.0
    run.rings.transfer_checks.check_read_switch(COMING, set())
    assert run.broken() == ["I16"]


def test_writes_may_use_the_old_ring_while_a_live_node_still_uses_it() -> None:
    run = moved("n1")
    run.world.schedule.now = 2001.0
    run.rings.poll()
    assert run.rings.transfer_checks.cutoff_at == 2000.0
    run.views["n2"].layouts.acked_version = 1
    run.rings.poll()
    assert run.rings.transfer_checks.cutoff_at == 2001.0
    run.up.discard("n2")
    run.world.schedule.now = 2002.0
    run.rings.poll()
    assert run.rings.transfer_checks.cutoff_at == 2001.0


def test_a_node_that_was_down_must_have_everything_once_it_has_recovered() -> None:
    for then, told in (("nothing", ["I16"]), ("refill", []), ("has", []), ("wiped", [])):
        run = moved("n1", "n2", "n3")
        run.rings.transfer_checks.check_read_switch(COMING, {"n4"})
        run.adopt(GOING, "n1", "n2", "n3")
        before = len(run.broken())
        run.identities["n4"].is_refilling = then == "refill"
        if then == "has":
            run.put("n4")
        if then == "wiped":
            run.live.data_lost_at["n4"] = 2001.0
        run.adopt(GOING, "n4")
        run.rings.poll()
        assert run.broken()[before:] == told, then


def test_hints_for_absent_owners_must_reach_the_new_owners() -> None:
    """This holds for hints from before all nodes used the layout with the pending ring."""
    run = moved("n1")
    run.keep("n1", put(Record(), run.write("w2", "l")), key="l")
    run.note("n1", "n2", "l")
    run.rings.transfer_checks.check_read_switch(COMING, {"n1"})
    run.rings.transfer_checks.cutoff_at = 500.0
    run.rings.transfer_checks.check_read_switch(COMING, {"n2"})
    assert run.broken() == []
    run.rings.transfer_checks.cutoff_at = 2000.0
    run.put("n2", "n3", "n4")
    run.rings.transfer_checks.check_read_switch(COMING, {"n2", "n3"})
    assert run.broken() == ["I16"]
    run.keep("n4", put(Record(), run.write("w2", "l")), key="l")
    run.rings.transfer_checks.check_read_switch(COMING, {"n2", "n3"})
    assert run.broken() == ["I16"]


def test_a_partitioned_node_does_not_excuse_missing_data_at_others() -> None:
    """It believes that all others are down.

    If two nodes do not see a third one, that one is excused.
    """
    for case, told in (("cut off", {"I16"}), ("one is not seen", set())):
        run = moved("n1", "n2", "n3")
        run.rings.transfer_checks.cutoff_at = 2000.0
        if case == "cut off":
            run.up.discard("n1")
            run.views["n1"].is_healthy = lambda other: other == "n1"
        else:
            for name in ("n1", "n2"):
                run.views[name].is_healthy = lambda other: other != "n4"
        run.rings.poll()
        before = len(run.broken())
        run.adopt(GOING, "n2")
        assert set(run.broken()[before:]) == told, case


def test_a_strict_write_needs_w_owners_of_the_current_ring() -> None:
    """This also holds if its coordinator still uses an older ring."""
    run = Changing()
    made = Bucket("strict").create(1, 1, BucketProperties())
    run.commit("n1", "buckets", b"strict", None, STATE.encode(b"strict", made))
    run.adopt(AFTER, "n2", "n3", "n4")
    run.views["n1"].layout = STEADY
    write = run.did("w1", 5, 6, w=2)
    run.put("n1", "n2", "n4")
    run.rings.check_ring_quorums(write, ["n2", "n4"], 0)
    run.rings.check_ring_quorums(write, ["n2"], 1)
    assert run.broken() == []
    run.rings.check_ring_quorums(write, ["n1", "n2"], 0)
    assert run.broken() == ["I16"]
    write.started_at = -100.0
    run.rings.check_ring_quorums(write, ["n1", "n2"], 0)
    assert run.broken() == ["I16"]


@pytest.mark.parametrize(
    ("has_reserve", "waited_s", "broken"),
    [(False, 3.0, []), (False, 2.9, ["I16"]), (True, 30.0, ["I16"])],
)
def test_step_waits_for_member_unless_its_disk_has_rejected_layout_for_seconds(
    has_reserve: bool, waited_s: float, broken: list[str]
) -> None:
    run = Changing()
    run.adopt(STEADY)
    run.views["n2"].layouts.acked_version = STEADY.version
    run.world.hosts["n2"].drive.has_reserve = has_reserve
    run.adopt(COMING, "n1", "n3", "n4")
    run.world.schedule.now += waited_s
    run.adopt(GOING, "n3")
    assert run.broken() == broken
