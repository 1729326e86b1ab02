"""The outcome of a simulated run."""

from collections import Counter

import attrs

from sim.world.tally import InvariantTally


@attrs.frozen(kw_only=True)
class Outcome:
    """The outcome of a run. Times are in simulated seconds, except `cpu_s`."""

    seed: int

    size: int
    """Number of nodes."""

    seconds: float

    operations: Counter[str]
    """Requests by kind and result, such as "put 200"."""

    faults: Counter[str]
    """Injected faults by kind."""

    tally: InvariantTally

    excused: Counter[str]
    """Anomalies exempted as unavoidable or as known limitations, counted by reason."""

    settle_time_s: float
    """Time from the end of the last fault until convergence."""

    covered: Counter[str] = attrs.field(factory=Counter)
    """The checks that each excuse has covered in a combined run, whether or not they needed it."""

    writes: Counter[str] = attrs.field(factory=Counter)
    """The writes at the end of a combined run, such as "stored" and "exempt stored"."""

    overlaps: frozenset[tuple[str, str]] = frozenset()
    """The pairs of steps and features that were in effect together, in a combined run."""

    digest: str = ""
    """The SHA-256 of the trace, or "" without a trace."""

    cpu_s: float = attrs.field(default=0.0, eq=False)
    """CPU seconds that the run took on this machine."""
