"""The plan of a run, with all operations of the clients and all faults.

The plan is drawn before the run and does not depend on what happens in it. So a plan that fails
can be made smaller (`dynamo.sim.shrink`) and run again. The network, the disks and the nodes draw
their random numbers during the run.
"""

from __future__ import annotations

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
    """The number of the client."""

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


@attrs.frozen(kw_only=True)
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


@attrs.frozen(kw_only=True)
class Plan:
    """A whole run with its clients, operations and faults."""

    seed: int

    size: int
    """Number of hosts."""

    clients: int
    """Number of clients."""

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
