"""A run's plan: the schedule of client operations and faults.

It is generated in advance, so a failing plan can be minimized (`sim.shrink`) and replayed.
The network, disks and nodes make their random choices during the run.
"""

from collections.abc import Iterable, Sequence
from math import inf
from random import Random
from typing import Any

import attrs

UNTIL_END_S = 100.0
"""The duration that marks a fault as lasting until the end of the run."""


@attrs.frozen(kw_only=True)
class Operation:
    number: int
    """A number that is unique in the plan."""

    at: float
    """Time when the operation begins, in seconds after the cluster is ready."""

    client: int

    kind: str
    """The operation type, one of `sim.clients.workload.KINDS`."""

    entry: str
    """The node that receives the request."""

    bucket: str
    key: str = ""

    seen: bool = False
    """True if the write carries the causal context of the client's last read of the key."""

    size: int = 0
    """Size of the body in bytes."""

    options: dict[str, str] = attrs.field(factory=dict)
    """Options for the query string, such as n, r, w, quorum and timeout."""

    patience: float = 0.0
    """Client timeout in seconds; 0 for the default."""

    after: int = 0
    """The number of an operation by the same client that must complete first, or 0."""

    again: str = ""
    """The node on which the client retries a failed request, or "" for no retry."""

    of: int = 0
    """The number of the completed write that this operation resends, or 0."""

    @property
    def file(self) -> tuple[str, str]:
        return (self.bucket, self.key)

    def quorum_option(self, option: str) -> int | None:
        """Return the option "r" or "w" as an integer, or None if unset."""
        return int(self.options[option]) if option in self.options else None


@attrs.frozen
class PlannedFault:
    at: float
    """Time when the fault begins, in seconds after the cluster is ready."""

    kind: str
    """The fault type, one of `sim.faults.faults.KINDS`."""

    targets: tuple[str, ...]
    """Names of the affected machines."""

    seconds: float = 0.0
    """Duration; 0 for an instantaneous fault."""

    amount: float = 0.0
    """The fault's magnitude: a probability, factor or time, depending on `kind`."""


def rounded_fault(
    at: float, kind: str, targets: Iterable[str], seconds: float, amount: float = 0.0
) -> PlannedFault:
    """Create a fault with its numbers rounded for readability."""
    return PlannedFault(round(at, 3), kind, tuple(targets), round(seconds, 3), round(amount, 6))


@attrs.frozen(kw_only=True)
class PlannedFeedReader:
    """A planned consumer of a bucket's change feed."""

    bucket: str

    at: float
    """Time when the reader begins, in seconds after the cluster is ready."""

    wants_all: bool
    """True to start with all existing files, rather than only new changes."""

    pause_s: float
    """Maximum delay between page requests."""

    limit: int
    """Page size."""


@attrs.frozen
class PlannedBucket:
    """A bucket in a combined run."""

    name: str
    n: int
    code: str
    """The initial erasure coding scheme, or ""."""

    is_strict: bool

    w: int = 0
    r: int = 0
    """The write and read quorums, or 0 for a majority."""

    has_siblings: bool = False
    is_versioned: bool = False
    has_locks: bool = False
    is_encrypted: bool = False

    is_bootstrapped: bool = False
    """True if the section `bootstrap` of every node names it."""

    @property
    def durable_copies(self) -> int:
        """The number of replicas that is as durable. A forced code may be weaker than `n`."""
        return min(self.n, int(self.code.partition("+")[2]) + 1) if self.code else self.n


@attrs.frozen(kw_only=True)
class Plan:
    """A whole run with its clients, operations and faults."""

    seed: int

    size: int
    """Number of hosts."""

    clients: int

    seconds: float
    """Duration of the workload, after which faults are healed and the final checks run."""

    operations: tuple[Operation, ...]
    faults: tuple[PlannedFault, ...]

    readers: tuple[PlannedFeedReader, ...] = ()

    founders: int = 0
    """Initial number of nodes if the ring changes during the run, otherwise 0."""

    processes: dict[str, int] = attrs.field(factory=dict)
    """Initial process count by host. Empty if all hosts have one process."""

    room: int = 1
    """The process count to which a host may grow during the run."""

    disks: dict[str, tuple[int, ...]] = attrs.field(factory=dict)
    """Initial disk size of each process, for multi-disk hosts. The primary's may be 0."""

    has_ssds: bool = False
    """True if each host has its databases on an SSD."""

    chunk_bytes: int = 0
    """Overrides the chunk size and the inline body threshold, unless 0."""

    operator_buckets: tuple[PlannedBucket, ...] = ()
    """The buckets of a combined run, which executes `faults` as its steps. Otherwise empty."""

    features: tuple[str, ...] = ()
    """The features of a combined run (`sim.combined.plan`)."""

    sizes: dict[str, int] = attrs.field(factory=dict)
    """The constants that a combined run replaces (`sim.combined.sizes`)."""


@attrs.frozen
class PlanParameters:
    """The parameters from which a run's faults and operations are generated."""

    seed: int
    names: Sequence[str]
    clients: int
    seconds: float
    founders: int = 0
    """Initial number of members if the ring changes in this run, otherwise 0."""
    links_only: bool = False
    """True if the run has only network faults."""

    def make_rng(self, label: str) -> Random:
        """Return an independent random generator, derived from the seed and `label`."""
        return Random(f"{self.seed}:{label}")


@attrs.define(eq=False, repr=False)
class PlanBuilder:
    """A builder for part of a plan. Its operations are numbered from `first`."""

    rng: Random
    names: Sequence[str]
    clients: int
    first: int = 1
    operations: list[Operation] = attrs.field(factory=list, init=False)
    faults: list[PlannedFault] = attrs.field(factory=list, init=False)

    def add(self, at: float, kind: str, **fields: Any) -> int:
        """Add an operation, and return its number."""
        number = self.first + len(self.operations)
        self.operations.append(Operation(number=number, at=max(at, 0.0), kind=kind, **fields))
        return number

    def pick_client(self) -> int:
        return self.rng.randrange(self.clients)


def sort_operations(operations: Iterable[Operation], seconds: float = inf) -> tuple[Operation, ...]:
    """Return the operations that begin before `seconds`, in order of time."""
    return tuple(sorted((o for o in operations if o.at < seconds), key=lambda o: (o.at, o.number)))
