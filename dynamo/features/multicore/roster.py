"""The processes that a supervisor runs, and their directories."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

from dynamo.config import Config
from dynamo.config.member_settings import member_directory
from dynamo.features.multicore import directories
from dynamo.features.multicore.child import Child
from dynamo.features.multicore.supervisor_messages import OwnDisk
from dynamo.kernel.ring.layout.host_disks import HostDisk


class Roster:
    """The processes of `node.processes`, by index, and those above the count that have to leave.

    A node with disks has a subclass (`dynamo.features.disks.roster`).
    """

    patience_s = 60.0
    """Seconds after which a process that stands still is killed."""

    def __init__(self, config: Config) -> None:
        self.node = config.node
        self.required = frozenset(range(self.node.processes))
        """The processes without which the host has not started."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when the methods may have other answers."""
        self._surplus: set[int] = set()
        self._emptied_surplus: set[int] = set()

    def start(self) -> None:
        """Find the processes that have data."""
        self._surplus = directories.find_used(self.node.data_dir) - self.required

    def stop(self) -> None:
        """Look at nothing more."""

    def count_lanes(self) -> int:
        """Return a number of lanes for clients that the processes can share evenly."""
        return self.node.processes

    def disks(self) -> tuple[HostDisk, ...]:
        """Return the disks of the host, as all its processes should know them."""
        return ()

    def wanted(self) -> set[int]:
        """Return the processes that should run now."""
        return {*self.required, *(self._surplus - self._emptied_surplus)}

    def entries(self) -> set[int]:
        """Return the processes that may take clients."""
        return set(self.required)

    def spare_entries(self) -> set[int]:
        """Return those of them that should take clients only if no other one is ready."""
        return set()

    def own_disk(self, index: int) -> OwnDisk | None:
        """Return the disk of a process, or None if it has its usual directory."""
        return None

    def directory(self, index: int) -> Path:
        """Return the data directory of a process."""
        return member_directory(self.node.data_dir, index)

    def is_vital(self, index: int) -> bool:
        """Return True if the host gives up its start if this process cannot start."""
        return True

    def describe(self, index: int) -> str:
        """Return the words for a process at the beginning of a sentence."""
        return f"Process {index + 1}"

    def describe_start(self) -> list[str]:
        """Return sentences for the log about the processes with which the host has started."""
        return [
            f"node.processes is {self.node.processes}, so process {index + 1} only runs until it "
            "has handed over its data."
            for index in sorted(self._surplus)
        ]

    def observe(self, children: Mapping[int, Child]) -> None:
        """Take note of the processes that run, and of their last reports."""
        # The ring may have members of this host whose directories are lost. They have to leave too.
        for status in (child.status for child in children.values()):
            if status is not None and not status.ring_disks:
                self._surplus |= status.in_ring - self.required

    def note_refusal(self, index: int, why: str) -> None:
        """Take note of the reason why a process cannot start."""

    def note_emptied(self, index: int) -> None:
        """Take note that the member of a process has left, and that its directory is empty."""
        self._emptied_surplus.add(index)
