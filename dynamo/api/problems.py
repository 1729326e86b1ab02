"""The problems and the health of the cluster."""

from typing import Literal, TypedDict

import msgspec

from .fields import Timestamp
from .redundancy import FailureTolerance, Partitions
from .route import route

Severity = Literal["note", "warn", "bad"]
"""Problem severity. `bad` means that a file cannot be read or written, or may be lost."""

MissingReason = Literal["silent", "unreachable", "pending"]


class Remedy(msgspec.Struct, frozen=True):
    """A way to solve a problem."""

    text: str
    command: str = ""
    """A shell command, or ""."""


class Subject(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that the message of a problem names."""

    kind: str
    """`file`, `upload`, `incomplete_member`, `failing_member` or `damaged_bucket`, so far."""

    name: str
    """The key of a file or an upload, or the name of a member or a bucket."""

    id: str = ""
    """The id of an upload."""


class BaseProblemJson(msgspec.Struct):
    code: str
    """A stable, machine-readable problem code."""

    severity: Severity
    since: Timestamp
    about: str
    """The node, task, zone or target that has the problem."""

    says: str
    means: str
    """The consequences for files and clients."""

    do: tuple[Remedy, ...]


class ProblemJson(BaseProblemJson, omit_defaults=True):
    subjects: tuple[Subject, ...] = ()
    """What a problem of lost files or replicas is about. Of many files, it has examples."""


class ProblemsJson(msgspec.Struct):
    """The problems, the worst first, the state of the partitions, and the tolerated failures."""

    problems: list[ProblemJson]
    partitions: Partitions
    tolerance: FailureTolerance | None
    """Null if it could not be computed, which is the problem `check_failed`."""


class NodeProblemJson(BaseProblemJson):
    node: str
    """The node that reports the problem."""


class NodeHealthJson(msgspec.Struct):
    """What a node that is up has reported."""

    name: str
    state: Literal["ready", "not_ready", MissingReason]
    """In the last three states, its health is unknown: it has not responded in time, the request
    has failed, or it has not been asked yet."""

    reason: str = ""
    """Why it is not ready. That includes a full or read-only disk, even if `/readyz` passes."""


class ClusterHealthJson(msgspec.Struct):
    """The problems of all nodes, the worst first, and the redundancy as in `/v1/problems`."""

    problems: list[NodeProblemJson]
    partitions: Partitions
    tolerance: FailureTolerance | None
    nodes: list[NodeHealthJson]


class ProblemsQuery(TypedDict, total=False):
    scope: str
    """`node` skips the cluster-wide checks of redundancy and quotas."""


@route("GET", "/v1/cluster/health")
def get_cluster_health() -> ClusterHealthJson:
    """Ask all nodes, and list their problems and their readiness."""


@route("GET", "/v1/problems")
def list_problems(query: ProblemsQuery) -> ProblemsJson:
    """List the current problems, with their impact and remedies."""
