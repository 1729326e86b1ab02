"""A node's injected dependencies, which tests and the simulator replace."""

from collections.abc import Callable
from random import Random

import attrs

from dynamo.http.spool import Spool
from dynamo.kernel.journal import EventJournal
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.ring.layout.host_disks import HostDiskList
from dynamo.kernel.storage.disk.disk import OpenDisk
from dynamo.runtime.cpu_times import CpuTimes
from dynamo.runtime.folder import Folder, MemoryFolder
from dynamo.runtime.node_reactor import INodeReactor
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.runtime.process_limits import OPEN_FILES
from dynamo.runtime.worker_threads import Executor, run_inline


@attrs.define(kw_only=True, eq=False, repr=False)
class Environment:
    """The clocks, random sources, disk, journal and metrics of one node."""

    reactor: INodeReactor
    rng: Random

    random_bytes: Callable[[int], bytes]
    """A cryptographically secure source for secrets. `rng` is predictable."""

    wall_clock: Callable[[], float]
    """Return seconds since the epoch."""

    open_disk: OpenDisk

    disks: HostDiskList = attrs.field(factory=HostDiskList)
    """The host's data disks. If there are none, its members share partitions equally."""

    in_thread: Executor = run_inline
    """Run a computation that takes seconds, if possible in another thread."""

    open_files: int = OPEN_FILES
    """The process's file descriptor limit."""

    spool: Spool | None = None
    """Temporary file for the buffers of paused uploads. If None, they stay in memory."""

    processor_times: Callable[[], CpuTimes] = CpuTimes

    is_foreign_address: Callable[[str], bool] = lambda host: False
    """Return True for an IP address that this machine does not have."""

    audit_folder: Folder = attrs.field(factory=MemoryFolder)
    """The directory of the audit log."""

    data_folder: Folder = attrs.field(factory=MemoryFolder)
    """The files at the top of the data directory, where the operator leaves markers."""

    pauses: PauseDetector = attrs.Factory(lambda env: PauseDetector(env.reactor), takes_self=True)
    journal: EventJournal = attrs.field(init=False)
    metrics: Metrics = attrs.field(init=False, factory=Metrics)

    def __attrs_post_init__(self) -> None:
        self.journal = EventJournal(self.wall_clock)

    def fork_rng(self) -> Random:
        """Return an independent random generator for one component.

        Extra draws in one component then do not change the others' behaviour under a simulator
        seed.
        """
        return Random(self.rng.randbytes(16))
