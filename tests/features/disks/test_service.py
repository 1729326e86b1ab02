"""Tests what a change of disks says and stores, and when it is refused."""

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, succeed

from dynamo.api.disks import DiskChange, DiskPlan
from dynamo.api.model import DiskSpace
from dynamo.cli.commands.disk import describe_plan
from dynamo.config.restart_request import is_restart_requested
from dynamo.errors import BadRequest, OperationRefused
from dynamo.features.disks import folders
from dynamo.features.disks.rules.changes import RESERVED_BYTES
from dynamo.features.disks.rules.disk_list import TIMED_OUT_PROBE
from dynamo.features.disks.service import DiskService
from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.layout.host_disks import HostDiskList
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.runtime.worker_threads import run_inline
from tests.features.disks.conftest import GB, Machine
from tests.support.surveys import survey_of


def change(
    machine: Machine,
    *,
    others: int = 2,
    down: Iterable[str] = (),
    files: int = GB,
    copies: int = 3,
    **asked: Any,
) -> DiskPlan:
    """Ask n1 for a change. It has `others` beside it, of 100 GB each, and `files` are stored."""
    listed = folders.read_disk_list(machine.data_dir)
    disks = [disk.with_fault("") for disk in listed.disks] if listed else []
    own = {member_name("n1", disk.index): disk for disk in disks}
    members = [RingMember(f"n{number + 1}") for number in range(others + 1)]
    members += [RingMember(name, size=disk.size, place=disk.place) for name, disk in own.items()]
    layout = Layout().bootstrap(members, 1)
    ring, statuses = Ring(members, 256, 3), []
    for name in set(layout.names()) - set(down):
        space = (
            machine.space(own[name].folder) if name in own else DiskSpace(100 * GB, 100 * GB, name)
        )
        stored = files * ring.partitions_owned(name) // 256
        disk = DiskSpace(space.size, space.free - stored, space.id)
        facts = {"liveness": "alive", "bytes": stored, "refill": None, "disks": ()}
        statuses.append(SimpleNamespace(name=name, disk=disk, **facts))
    view = Mock(layout=layout, ring=ring, members=lambda: statuses, copy_counts=lambda: {copies})
    view.name, view.refresh = "n1", lambda: succeed(None)
    reactor = Mock(callFromThread=lambda call, seen: call(seen))
    env = Mock(reactor=reactor, in_thread=run_inline, disks=HostDiskList(tuple(disks)))
    redundancy = Mock(survey=lambda: succeed(survey_of(ring, down, copies)))
    service = DiskService(
        Mock(env=env, redundancy=redundancy, cluster=Mock(view=view)), machine.data_dir
    )
    outcome: list[Any] = []
    changing = service.change(DiskChange(**{"node": "n1", **asked}))
    Deferred.fromCoroutine(changing).addBoth(outcome.append)
    if not isinstance(outcome[0], DiskPlan):
        outcome[0].raiseException()
    return outcome[0]  # type: ignore[no-any-return]


def states(machine: Machine) -> list[tuple[str, str, int]]:
    """Return the folder's name, the state and the place of each listed disk."""
    listed = folders.read_disk_list(machine.data_dir)
    assert listed is not None
    return [(Path(disk.folder).name, disk.state, disk.place) for disk in listed.disks]


@pytest.fixture
def small(machine: Machine) -> str:
    """The folder of the disk `a` of 1 GB, after a start with it and the disk `b` of 3 GB."""
    folder, _ = machine.mount("a", 1), machine.mount("b", 3)
    machine.start("a", "b")
    return folder


def test_a_new_disk_adds_its_space_and_a_dry_run_leaves_no_trace(
    machine: Machine, small: str
) -> None:
    folder = machine.mount("c", 4)
    plan = change(machine, add=folder, dry_run=True)
    assert (plan.room_before, plan.room_after, plan.size) == (4 * GB, 8 * GB, 4 * GB)
    assert plan.moved == pytest.approx(GB / 2, rel=0.2)
    assert (os.listdir(folder), len(states(machine))) == ([], 2)
    change(machine, add=folder)
    assert (os.listdir(folder), states(machine)[2]) == ([folders.LABEL], ("c", "stays", 3))


def test_a_copy_does_not_replace_a_disk_that_is_slow_to_answer(
    machine: Machine, small: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = machine.mount("copy")
    shutil.copytree(small, copy, dirs_exist_ok=True)
    probe = DiskService.probe_folder
    monkeypatch.setattr(
        DiskService,
        "probe_folder",
        lambda own, at: succeed(TIMED_OUT_PROBE) if at == small else probe(own, at),
    )
    with pytest.raises(OperationRefused, match="under another path, or a copy"):
        change(machine, add=copy)


def test_a_disk_is_not_added_under_a_second_path(machine: Machine, small: str) -> None:
    copy = machine.mount("copy")
    shutil.copytree(small, copy, dirs_exist_ok=True)
    with pytest.raises(OperationRefused, match="under another path, or a copy"):
        change(machine, add=copy)
    machine.unmount("a")
    change(machine, add=copy)
    assert states(machine)[0] == ("copy", "stays", 1)


def test_a_change_that_shrinks_the_space_reports_it(machine: Machine, small: str) -> None:
    plan = change(machine, remove=small)
    said = " ".join(describe_plan(DiskChange("n1", remove=small), plan))
    assert "Usable capacity shrinks from 4 GB to 3 GB." in said
    assert states(machine)[0] == ("a", "leaves", 1)
    assert change(machine, add=small).cancels_removal
    assert states(machine)[0] == ("a", "stays", 1)


def test_a_removal_needs_force_if_the_files_would_not_fit(machine: Machine, small: str) -> None:
    with pytest.raises(OperationRefused, match=r"only 3\.0 GB would fit"):
        change(machine, remove=small, files=35 * GB // 10)
    change(machine, remove=small, files=35 * GB // 10, force=True)


def test_a_dead_disk_is_replaced_by_a_new_member_in_its_place(machine: Machine, small: str) -> None:
    machine.unmount("a")
    with pytest.raises(OperationRefused, match="Mount its own disk"):
        change(machine, remove=small, add=small, down=["n1/2"])
    machine.mount("a", 2)
    with pytest.raises(OperationRefused, match="dynamo disk replace"):
        change(machine, add=small, down=["n1/2"])
    plan = change(machine, remove=small, add=small, down=["n1/2"])
    assert (plan.removed, plan.added, plan.is_lost, plan.loss) == ("n1/2", "n1/4", True, None)
    assert states(machine) == [("a", "lost", 1), ("b", "stays", 2), ("a", "stays", 1)]


@pytest.mark.parametrize(
    ("cluster", "loss"),
    [
        ({"others": 0, "down": ["n1/2"]}, "only copy of about 25 % of all files"),
        ({"copies": 1, "down": ["n1/2"]}, "buckets with n=1"),
        ({"down": ["n1/2", "n3"]}, "last copy of some files: n3 is down"),
    ],
)
def test_last_replica_is_never_dropped_silently(
    machine: Machine, small: str, cluster: Any, loss: str
) -> None:
    for asked in ({}, {"add": machine.mount("c")}):
        with pytest.raises(OperationRefused, match=loss):
            change(machine, remove=small, force=True, **asked, **cluster)
    assert states(machine)[0] == ("a", "stays", 1)
    assert loss in (change(machine, remove="n1/2", accept_loss=True, **cluster).loss or "")


def test_healthy_disk_can_be_removed_from_a_single_node(machine: Machine, small: str) -> None:
    assert not change(machine, remove=small, others=0).is_lost
    with pytest.raises(OperationRefused, match="no working disk"):
        change(machine, remove=str(machine.root / "b"), others=0, force=True, accept_loss=True)


def test_a_second_directory_on_a_disk_takes_half_of_its_size(machine: Machine, small: str) -> None:
    (folder := Path(small, "more")).mkdir()
    with pytest.raises(OperationRefused, match=f"same disk as {small}"):
        change(machine, add=str(folder))
    plan = change(machine, add=str(folder), force=True)
    assert (plan.size, plan.room_after) == (GB // 2, plan.room_before)


def test_corrupt_disk_label_is_restored(machine: Machine, small: str) -> None:
    label = folders.probe_folder(small).label
    Path(small, "chunks/label/n1%2F2,store,run,7").mkdir(parents=True)
    Path(small, folders.LABEL).write_bytes(b'{"node": "\xff')
    change(machine, add=small, down=["n1/2"])
    assert folders.probe_folder(small).label == label


def test_the_first_change_keeps_the_data_directory_as_a_disk(machine: Machine) -> None:
    machine.data_dir.mkdir()
    plan = change(machine, add=machine.mount("a"), others=0)
    assert plan.restarts
    assert is_restart_requested(machine.data_dir)
    assert states(machine) == [("data", "stays", 0), ("a", "stays", 1)]
    assert plan.room_after is not None
    assert plan.room_after >= 100 * GB - RESERVED_BYTES


@pytest.mark.parametrize(
    "asked", [{}, {"add": "a"}, {"add": "/a\n"}, {"add": "/a", "size": 1}, {"remove": "/none"}]
)
def test_a_request_that_makes_no_sense_is_rejected(
    machine: Machine, small: str, asked: Any
) -> None:
    with pytest.raises((BadRequest, OperationRefused)):
        change(machine, **asked)
    with pytest.raises(OperationRefused, match="Send the request to n2"):
        change(machine, node="n2", remove=small)


def test_a_disk_that_the_next_restart_would_make_read_only_is_refused(
    machine: Machine, small: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = machine.mount("c")
    monkeypatch.setattr(folders, "find_protecting_unit", lambda path: "dynamo.service")
    with pytest.raises(OperationRefused, match=f"next restart.*`ReadWritePaths=-{folder}`"):
        change(machine, add=folder, force=True)
    assert os.listdir(folder) == []
