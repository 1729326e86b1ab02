"""Tests which processes a node with disks runs while its disks come and go."""

import os
import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import attrs
import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.features.disks import folders
from dynamo.features.disks.folders import probe_in_thread
from dynamo.features.disks.roster import OPENING_S, UNRESPONSIVE_POLLS, DiskRoster
from dynamo.features.disks.rules.disk_list import DiskList, DiskProbeResult
from dynamo.features.multicore.child import WorkerProcess
from dynamo.features.multicore.directories import mark_handed_over
from dynamo.features.multicore.supervisor import STARVED_HEARTBEATS, HostSupervisor
from dynamo.features.multicore.supervisor_messages import ProcessStatus
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.runtime.worker_threads import run_inline
from tests.features.disks.conftest import Machine


class Host:
    """A roster for the disks `a` and `b`, and the supervisor's part."""

    def __init__(self, machine: Machine) -> None:
        self.folder, self._machine = machine.mount("a"), machine
        machine.mount("b")
        self.still: tuple[int, ...] = ()
        self._clock: Any = Clock()
        self._clock.callFromThread = lambda call, *arguments: call(*arguments)
        config, found = machine.configure("a", "b"), machine.start("a", "b")
        self.roster = DiskRoster(
            config, found.disk_list or DiskList(), found.probes, self._clock, run_inline
        )
        self.roster.start()

    def run(self, ring: tuple[int, ...] = (1, 2), running: tuple[int, ...] = (1, 2)) -> None:
        """Let some looks pass while the ring has these disks, and these have a process."""
        disks = tuple(HostDisk(index, 5, index) for index in ring)
        status = ProcessStatus(None, True, 7001, frozenset((0, *ring)), disks)
        self.roster.observe(
            {
                i: Mock(status=status, left_report=None, is_stalled=i in self.still)
                for i in (0, *running)
            }
        )
        self.pass_time(UNRESPONSIVE_POLLS + 2)

    def pass_time(self, seconds: int) -> None:
        self._clock.pump([1] * seconds)

    def set_state(self, state: str) -> None:
        """Let an operator remove the disk `a`."""
        folders.update_disk_list(
            self._machine.data_dir,
            lambda listed: listed.put(replace(listed.disks[0], state=state)),  # type: ignore[union-attr]
        )

    def faults(self) -> dict[int, str]:
        return {disk.index: disk.fault for disk in self.roster.disks()}


@pytest.fixture
def host(machine: Machine) -> Host:
    return Host(machine)


def test_a_disk_has_a_process_while_it_is_mounted(machine: Machine, host: Host) -> None:
    assert (host.roster.desired_processes(), host.roster.standby_processes()) == ({0, 1, 2}, {0})
    away = machine.unmount("a")
    host.run()
    assert host.roster.desired_processes() == {0, 2}
    assert host.faults() == {1: "is not mounted, or has lost its files", 2: ""}
    away.rename(host.folder)
    host.run(running=(2,))
    assert (host.roster.desired_processes(), host.faults()) == ({0, 1, 2}, {1: "", 2: ""})


def test_a_disk_that_hangs_is_reported_and_takes_one_thread(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    look, hanging = folders.probe_in_thread, list[str]()
    monkeypatch.setattr(
        folders,
        "probe_in_thread",
        lambda path, tell, **_: hanging.append(path) if path == host.folder else look(path, tell),
    )
    host.run()
    assert (host.faults(), hanging) == ({1: "does not answer", 2: ""}, [host.folder])
    assert host.roster.desired_processes() == {0, 1, 2}
    host.run(running=(2,))
    assert host.roster.desired_processes() == {0, 2}


def test_a_disk_whose_process_stalls_is_reported(host: Host) -> None:
    host.still = (1,)
    host.run()
    assert host.faults() == {1: "does not answer", 2: ""}
    host.still = ()
    host.run()
    assert host.faults() == {1: "", 2: ""}


def test_a_stalled_process_that_is_not_blocked_is_neither_blamed_nor_killed(host: Host) -> None:
    status = ProcessStatus(None, True, 7001, frozenset((0, 1, 2)), ())
    child = Mock(index=1, status=status, left_report=None, is_stalled=True, missed_heartbeats=30)
    child.check_blocked.return_value = False
    supervisor = HostSupervisor(Mock(), host.roster, Clock(), Mock(), run_inline)
    supervisor.children[2] = Mock(is_serving=True)
    host.roster.on_change = lambda: None
    for is_blocked, fault in ((False, ""), (True, "does not answer")):
        child.check_blocked.return_value = is_blocked
        host.roster.observe({1: child})
        host.pass_time(15)
        supervisor.kill_if_hung(child)
        assert (host.faults()[1], child.signal.called) == (fault, is_blocked)


@pytest.mark.parametrize(("is_runnable", "starved_s"), [(True, 2.0), (False, 0.0)])
def test_the_other_processes_learn_for_a_while_that_one_is_starved(
    host: Host, is_runnable: bool, starved_s: float
) -> None:
    supervisor = HostSupervisor(Mock(), host.roster, Clock(), Mock(), run_inline)
    primary = Mock(is_stalled=False)
    starved = Mock(is_stalled=True, missed_heartbeats=4, check_runnable=lambda: is_runnable)
    supervisor.children = {0: primary, 1: starved}
    reported_s = []
    for _ in range(STARVED_HEARTBEATS + 1):
        primary.missed_heartbeats = 0
        Deferred.fromCoroutine(supervisor.send_heartbeats())
        reported_s.append(primary.send_command.call_args.args[0].starved_s)
        starved.is_stalled = False
    assert reported_s == [starved_s] * STARVED_HEARTBEATS + [0.0]


@pytest.mark.parametrize(("cpu_wait_s", "fault"), [(0.0, "takes long to open"), (0.9, "")])
def test_waiting_for_a_cpu_is_not_time_spent_opening_a_disk(
    host: Host, cpu_wait_s: float, fault: str
) -> None:
    child = Mock(status=None, left_report=None, is_stalled=False)
    child.measure_cpu_wait_s.return_value = cpu_wait_s
    host.roster.observe({1: child})
    host.pass_time(int(OPENING_S))
    assert host.faults()[1] == fault


@pytest.mark.parametrize(("wakeups", "fault"), [(None, ""), (3, "does not answer")])
def test_a_late_probe_blames_the_disk_only_if_it_waits_for_it(
    host: Host, monkeypatch: pytest.MonkeyPatch, wakeups: int | None, fault: str
) -> None:
    may_end = threading.Event()
    monkeypatch.setattr(folders, "probe_in_thread", probe_in_thread)
    monkeypatch.setattr(
        folders, "probe_folder", lambda *_, **__: may_end.wait() and DiskProbeResult()
    )
    monkeypatch.setattr(folders, "read_io_wait", lambda thread_id: wakeups)
    host.run()
    faults = host.faults()
    host.roster.stop()
    may_end.set()
    for thread in threading.enumerate():
        if thread.name.startswith("disk /"):
            thread.join()
    assert faults == {1: fault, 2: fault}


def test_a_read_only_disk_is_released_when_it_is_out_of_the_ring(host: Host, monkeypatch) -> None:
    look = folders.probe_folder
    monkeypatch.setattr(
        folders,
        "probe_folder",
        lambda path, **_: attrs.evolve(look(path), is_read_only=path == host.folder),
    )
    host.set_state("lost")
    host.run()
    assert host.roster.desired_processes() == {0, 1, 2}, "it serves its files until they are copied"
    host.run(ring=(2,))
    assert host.roster.desired_processes() == {0, 2}
    host.run(ring=(2,), running=(2,))
    assert host.faults() == {2: ""}


def test_a_disk_that_left_despite_read_errors_is_still_emptied(host: Host) -> None:
    host.set_state("leaves")
    host.run()
    first = Mock(status=ProcessStatus(None, True, 7001, frozenset((0, 2)), ()), left_report=None)
    for left in (None, Mock()):
        failing = Mock(status=Mock(why_not_ready=Mock(code="disk_fails")), left_report=left)
        host.roster.observe({0: first, 1: failing})
        assert 1 in host.roster.desired_processes()
    host.run(ring=(2,), running=(2,))
    assert host.roster.desired_processes() == {0, 1, 2}


def test_a_disk_that_leaves_is_listed_until_its_directory_is_empty(host: Host) -> None:
    host.set_state("leaves")
    host.run(running=(2,))
    host.run(ring=(2,), running=(2,))
    assert host.roster.desired_processes() == {0, 1, 2}
    host.roster.on_emptied(1)
    host.run(ring=(2,), running=(2,))
    assert (host.roster.desired_processes(), host.faults()) == ({0, 2}, {2: ""})
    assert folders.LABEL not in os.listdir(host.folder)


def test_lost_disk_is_listed_until_removed_from_the_ring(machine: Machine, host: Host) -> None:
    away = machine.unmount("a")
    host.set_state("lost")
    host.run(running=(2,))
    assert 1 in host.faults()
    host.run(ring=(2,), running=(2,))
    away.rename(host.folder)
    host.run(ring=(2,), running=(2,))
    assert (host.roster.desired_processes(), host.faults()) == ({0, 2}, {2: ""})
    assert Path(host.folder, "store").exists()


def test_dropped_disk_that_returns_does_not_wipe_another_directory(
    machine: Machine, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WorkerProcess, "spawn", lambda child, reactor, handles: None)
    monkeypatch.setattr(WorkerProcess, "send_command", lambda child, order: None)
    mark_handed_over(Path(host.folder))
    hanging = list[tuple[Deferred[Any], Any]]()

    def in_thread(call: Any) -> Deferred[Any]:
        hanging.append((Deferred(), call()))
        return hanging[-1][0]

    supervisor = HostSupervisor(Mock(), host.roster, Clock(), Mock(), in_thread)
    supervisor.running = True
    host.roster.on_change()
    host.roster.on_change = lambda: None
    machine.unmount("a")
    host.set_state("leaves")
    host.run(ring=(2,), running=(2,))
    looked, is_handed_over = hanging[0]
    assert (is_handed_over, len(hanging), host.faults()) == (True, 2, {2: ""})
    looked.callback(True)
    assert len(hanging) == 2
    assert (machine.data_dir / "store").exists()
    assert host.roster.directory(1) != machine.data_dir


def test_a_disk_of_which_only_the_ring_knows_is_reported_and_gets_no_process(host: Host) -> None:
    host.run(ring=(1, 2, 3))
    assert host.faults()[3] == "was not found in any folder of node.disks"
    assert host.roster.desired_processes() == {0, 1, 2}
