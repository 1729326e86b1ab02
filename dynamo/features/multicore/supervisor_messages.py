"""The messages between the supervisor and one of its processes.

Orders go to the standard input of the process, and reports come from its descriptor `REPORTS`. Its
log goes to standard error (`dynamo.features.multicore.log_relay`). Nobody else can reach these
pipes, so the messages are pickled. Each has its length in front.

After a package upgrade, a running supervisor starts processes of the new release. So these classes,
and all that they contain, must keep their module paths, names and fields.
"""

from __future__ import annotations

import pickle
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs

from dynamo.config.first_start import Preparation
from dynamo.features.multicore.ports import Handles
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.ops.problems.rules.snapshot import Problem

ORDERS, LOG, REPORTS = 0, 2, 3
"""The descriptors of the pipes in the process."""

_LENGTH = struct.Struct("!I")


@attrs.frozen
class OwnDisk:
    """The disk on which a process has its data directory."""

    folder: Path

    id: str
    """The id that its label must have."""


@attrs.frozen
class Start:
    """The first order. A process gets the settings with which its host has started, also if the
    file has changed since."""

    host: Preparation
    index: int
    is_log_private: bool

    token: str
    """A random text in the names of the sockets between the processes."""

    disks: tuple[HostDisk, ...] = ()
    """The disks of the host."""

    own_disk: OwnDisk | None = None

    lanes: Handles = attrs.field(factory=dict)
    """The sockets for clients that the process has inherited."""


@attrs.frozen
class DiskNews:
    """The disks of the host, after each change."""

    listed: tuple[HostDisk, ...]


@attrs.frozen
class Retire:
    """The order to let the clients move to the other processes, and to end."""


@attrs.frozen
class Listen:
    """The order to take the clients of these lanes (`ports`), and no others."""

    lanes: tuple[int, ...]


@attrs.frozen
class RollCall:
    """The order to answer with `Present`."""

    number: int


@attrs.frozen
class LogFault:
    """Why the supervisor cannot write the log, or "" if it can again."""

    why: str


@attrs.frozen
class Stop:
    """The answer to `Finished`: no other process needs this one for a client's request."""


@attrs.frozen
class ProcessStatus:
    """The state of a process that has started. It is sent regularly."""

    why_not_ready: Problem | None
    is_listening: bool
    cluster_port: int

    in_ring: frozenset[int]
    """The indexes of the host's members that are in the ring."""

    ring_disks: tuple[HostDisk, ...] = ()
    """Those of them that the ring takes for disks."""


@attrs.frozen
class CannotStart:
    """The process cannot start, and ends."""

    why: str


@attrs.frozen
class Left:
    """The member is no longer in the ring, and its process ends."""

    has_handed_over: bool
    """True if other members are known to have all its data."""

    is_host_in_ring: bool


@attrs.frozen
class Present:
    """The process does not stand still."""


@attrs.frozen
class Closed:
    """The process stops, and takes no new clients."""


@attrs.frozen
class Finished:
    """The process stops, and has answered its last client."""


Order = Start | DiskNews | Retire | Listen | RollCall | LogFault | Stop
Report = ProcessStatus | CannotStart | Left | Present | Closed | Finished


def encode(message: Order | Report) -> bytes:
    """Return a message as it goes through a pipe."""
    data = pickle.dumps(message)
    return _LENGTH.pack(len(data)) + data


class Decoder:
    """The end of a pipe, where messages arrive in pieces."""

    def __init__(self) -> None:
        self._data = b""

    def feed(self, data: bytes) -> Iterator[Any]:
        """Yield the messages that are complete with these bytes."""
        self._data += data
        while len(self._data) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(self._data)[0]
            if len(self._data) < end:
                return
            message, self._data = self._data[_LENGTH.size : end], self._data[end:]
            yield pickle.loads(message)
