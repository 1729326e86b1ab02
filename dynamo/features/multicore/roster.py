"""The processes that a supervisor runs, and their directories."""

from collections.abc import Callable, Mapping
from pathlib import Path

from dynamo.config import Config
from dynamo.config.member_settings import member_directory
from dynamo.features.multicore import directories
from dynamo.features.multicore.child import WorkerProcess
from dynamo.features.multicore.supervisor_messages import OwnDisk
from dynamo.kernel.ring.layout.host_disks import HostDisk


class WorkerRoster:
    """The workers required by `node.processes`, plus surplus ones awaiting decommissioning.

    Multi-disk nodes use the subclass in `dynamo.features.disks.roster`.
    """

    stall_timeout_s = 60.0
    """Seconds after which a stalled process is killed."""

    def __init__(self, config: Config) -> None:
        self.node = config.node
        self.required = frozenset(range(self.node.processes))
        """The processes that must be running for host startup to complete."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when the set of wanted processes or disks may have changed."""
        self._surplus: set[int] = set()
        self._emptied_surplus: set[int] = set()

    def start(self) -> None:
        """Find surplus processes that still have data."""
        self._surplus = directories.find_used_indexes(self.node.data_dir) - self.required

    def stop(self) -> None:
        """Stop any background monitoring."""

    def count_lanes(self) -> int:
        """Return a number of listening sockets that the workers can share evenly."""
        return self.node.processes

    def disks(self) -> tuple[HostDisk, ...]:
        """Return the disk list to distribute to all workers."""
        return ()

    def desired_processes(self) -> set[int]:
        """Return the processes that should run now."""
        return {*self.required, *(self._surplus - self._emptied_surplus)}

    def client_processes(self) -> set[int]:
        """Return the processes that may accept client connections."""
        return set(self.required)

    def standby_processes(self) -> set[int]:
        """Return the processes that should accept connections only if no other is ready."""
        return set()

    def own_disk(self, index: int) -> OwnDisk | None:
        """Return a process's dedicated disk, or None if it uses the node's data directory."""
        return None

    def directory(self, index: int) -> Path:
        return member_directory(self.node.data_dir, index)

    def is_vital(self, index: int) -> bool:
        """Return True if host startup fails when this process cannot start."""
        return True

    def describe(self, index: int) -> str:
        """Return a process's capitalized name for log messages."""
        return f"Process {index + 1}"

    def describe_start(self) -> list[str]:
        """Return the messages to log once the host has started."""
        return [
            f"node.processes is {self.node.processes}, so process {index + 1} only runs until it "
            "has handed over its data."
            for index in sorted(self._surplus)
        ]

    def observe(self, children: Mapping[int, WorkerProcess]) -> None:
        """Update the roster from the running processes' latest status reports."""
        # The ring may have members of this host whose directories are lost. They have to leave too.
        for status in (child.status for child in children.values()):
            if status is not None and not status.ring_disks:
                self._surplus |= status.in_ring - self.required

    def record_refusal(self, index: int, reason: str) -> None:
        """Record why a process cannot start."""

    def on_emptied(self, index: int) -> None:
        """Record that a process's member has left the ring and its directory is empty."""
        self._emptied_surplus.add(index)
