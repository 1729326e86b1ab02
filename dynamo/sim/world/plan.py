"""The plan of a run, with all operations of the clients and all faults.

The plan is drawn before the run and does not depend on what happens in it. So a plan that fails
can be made smaller (`dynamo.sim.shrink`) and run again. The network, the disks and the nodes draw
their random numbers during the run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import inf
from random import Random
from typing import Any

import attrs

LASTING_S = 100.0
"""Seconds of a fault that lasts until everything is repaired at the end of the run."""


@attrs.frozen(kw_only=True)
class Operation:
    """An operation of a client."""

    number: int
    """A number that is unique in the plan."""

    at: float
    """Time when the operation begins, in seconds after the cluster is ready."""

    client: int

    kind: str
    """A word from `dynamo.sim.clients.workload.KINDS`."""

    entry: str
    """The node that receives the request."""

    bucket: str
    key: str = ""

    seen: bool = False
    """True if a write carries the context that its client last read of the key."""

    size: int = 0
    """Size of the body in bytes."""

    options: dict[str, str] = attrs.field(factory=dict)
    """Options for the query string, such as n, r, w, quorum and timeout."""

    patience: float = 0.0
    """Seconds after which the client gives up and closes the connection. 0 stands for the usual
    time."""

    after: int = 0
    """Number of an operation of the same client that has to end first, or 0."""

    again: str = ""
    """The node that gets the same request if `entry` does not answer, or ""."""

    of: int = 0
    """Number of the write that this operation sends again after it has ended, or 0."""

    @property
    def file(self) -> tuple[str, str]:
        return (self.bucket, self.key)

    def count(self, option: str) -> int | None:
        """Return the option "r" or "w", if there is one."""
        return int(self.options[option]) if option in self.options else None


@attrs.frozen
class PlannedFault:
    """A fault that the simulator injects."""

    at: float
    """Time when the fault begins, in seconds after the cluster is ready."""

    kind: str
    """A word from `dynamo.sim.faults.faults.KINDS`."""

    targets: tuple[str, ...]
    """The names of the machines concerned."""

    seconds: float = 0.0
    """Length of the fault in seconds. 0 means that the fault happens in one moment."""

    amount: float = 0.0
    """Strength of the fault. It is a share, a factor or a time, depending on the kind."""


def rounded_fault(
    at: float, kind: str, targets: Iterable[str], seconds: float, amount: float = 0.0
) -> PlannedFault:
    """Return a fault with numbers that are short enough to read."""
    return PlannedFault(round(at, 3), kind, tuple(targets), round(seconds, 3), round(amount, 6))


@attrs.frozen(kw_only=True)
class PlannedReader:
    """A reader of a bucket's feed."""

    bucket: str

    at: float
    """Time when the reader begins, in seconds after the cluster is ready."""

    wants_all: bool
    """True if it begins with all files, and not with now."""

    pause_s: float
    """Longest time between two pages."""

    limit: int
    """Changes on one page."""


@attrs.frozen
class PlannedBucket:
    """A bucket of a run with an operator."""

    name: str
    n: int
    code: str
    """Its first erasure code, or ""."""

    is_strict: bool
    """True for a strict quorum and the latest version, False for a sloppy one and siblings."""


@attrs.frozen(kw_only=True)
class Plan:
    """A whole run with its clients, operations and faults."""

    seed: int

    size: int
    """Number of hosts."""

    clients: int

    seconds: float
    """Length of the run in seconds. After it, everything is repaired and the oracle checks the
    cluster."""

    operations: tuple[Operation, ...]
    faults: tuple[PlannedFault, ...]

    readers: tuple[PlannedReader, ...] = ()

    founders: int = 0
    """Number of nodes that found the cluster, if the ring changes during the run. Otherwise 0."""

    processes: dict[str, int] = attrs.field(factory=dict)
    """The number of processes with which each host begins. Empty if all have one."""

    room: int = 1
    """The number of processes that a host may get during the run."""

    disks: dict[str, tuple[int, ...]] = attrs.field(factory=dict)
    """For each host that begins with disks, the size of each process. The first may have 0."""

    chunk_bytes: int = 0
    """The size of chunks, and of the smallest body that gets one. 0 stands for the usual sizes."""

    operator_buckets: tuple[PlannedBucket, ...] = ()
    """If there are any, `dynamo.sim.operator` leads the run, and `faults` has its steps."""


class Script:
    """A part of a plan while it is drawn. Its operations are numbered from `first`."""

    def __init__(self, rng: Random, names: Sequence[str], clients: int, first: int = 1) -> None:
        self.rng, self.names, self.clients, self._first = rng, names, clients, first
        self.operations: list[Operation] = []
        self.faults: list[PlannedFault] = []

    def add(self, at: float, kind: str, **fields: Any) -> int:
        """Add an operation, and return its number."""
        number = self._first + len(self.operations)
        self.operations.append(Operation(number=number, at=max(at, 0.0), kind=kind, **fields))
        return number

    def any_client(self) -> int:
        return self.rng.randrange(self.clients)


def in_order(operations: Iterable[Operation], seconds: float = inf) -> tuple[Operation, ...]:
    """Return the operations that begin before `seconds`, in order of time."""
    return tuple(sorted((o for o in operations if o.at < seconds), key=lambda o: (o.at, o.number)))
