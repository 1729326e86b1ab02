"""Messages between the supervisor and its workers.

Commands go to the worker's stdin, reports come from descriptor `REPORTS`, and logs from stderr.

The names of these classes and of all fields within them are a protocol between releases.
`supervisor_codec` states which changes are compatible.
"""

from collections.abc import Sequence
from pathlib import Path

import attrs

from dynamo.config.first_start import Preparation
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.ops.problems.rules.snapshot import Problem, ServiceLevel

ORDERS = 0
LOG = 2
REPORTS = 3
"""The pipes' file descriptors in the worker."""


@attrs.frozen
class OwnDisk:
    """The disk on which a process has its data directory."""

    folder: Path

    id: str
    """The id expected in the disk's label."""


@attrs.frozen
class Start:
    """A worker's first command, with the configuration as loaded when the supervisor started."""

    host: Preparation
    index: int
    is_log_private: bool

    token: str
    """A random string in the names of the workers' Unix sockets."""

    disks: tuple[HostDisk, ...] = ()

    own_disk: OwnDisk | None = None

    lanes: tuple[tuple[tuple[str, int], Sequence[int]], ...] = ()
    """Each client address, with the descriptors of its inherited listening sockets."""


@attrs.frozen
class DiskNews:
    """The host's updated disk list."""

    listed: tuple[HostDisk, ...]


@attrs.frozen
class Retire:
    """Tells a worker to drain its clients and exit."""


@attrs.frozen
class Listen:
    """Tells a worker to accept connections on exactly these listening sockets (see `ports`)."""

    lanes: tuple[int, ...]


@attrs.frozen
class RollCall:
    """A heartbeat request, answered with `Present`."""

    number: int

    starved_s: float = 0.0
    """How long a worker of this host has recently been stalled for lack of CPU time, or 0."""


@attrs.frozen
class LogFault:
    """Tells a worker why the supervisor cannot write the log. An empty reason means recovery."""

    why: str


@attrs.frozen
class Stop:
    """Allows a `Finished` worker to exit, since no other worker's request needs it."""


@attrs.frozen
class ProcessStatus:
    """A running worker's periodic status report."""

    why_not_ready: Problem | None
    is_listening: bool
    cluster_port: int

    in_ring: frozenset[int]
    """The indexes of the host's members that are in the ring."""

    ring_disks: tuple[HostDisk, ...] = ()
    """This host's disks as recorded in the ring, where each disk is a member."""

    service_level: ServiceLevel = ServiceLevel.NONE


@attrs.frozen
class CannotStart:
    """Reports a startup failure before the worker exits."""

    why: str


@attrs.frozen
class Left:
    """Reports that the member has left the ring and its worker is exiting."""

    has_handed_over: bool
    """True if other members are known to have all its data."""

    is_host_in_ring: bool


@attrs.frozen
class Present:
    """A heartbeat response."""


@attrs.frozen
class Closed:
    """Reports that a stopping worker accepts no new connections."""


@attrs.frozen
class Finished:
    """Reports that a stopping worker has finished all client requests."""


Order = Start | DiskNews | Retire | Listen | RollCall | LogFault | Stop
Report = ProcessStatus | CannotStart | Left | Present | Closed | Finished
