"""The interfaces through which a worker reaches a webhook or another store."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from dynamo.errors import Unavailable
from dynamo.features.deliveries.rules.deliveries import Delivery, DeliveryStatus, Kind
from dynamo.features.feed.rules.changes import Change
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.problems.rules.snapshot import Problem


class DeliveryFailed(Unavailable):
    """A try that a target has not accepted. The text is a sentence for people, without secrets.

    `is_down` is True if other files would fail as well. The worker then makes longer pauses.
    """

    code = "delivery_failed"

    def __init__(self, why: str, *, is_down: bool = False) -> None:
        super().__init__(why)
        self.is_down = is_down


class FileFailure(NamedTuple):
    """The reason why one file of several has not arrived."""

    why: str

    refused_bytes: int | None
    """The size of what the target has not taken. None if the fault lies with this cluster."""


class FilesFailed(DeliveryFailed):
    """A try in which these files have failed, and all others have arrived."""

    def __init__(self, files: Mapping[str, FileFailure]) -> None:
        super().__init__(next(iter(files.values())).why)
        self.files = files


class Audited(NamedTuple):
    """The result of one step of an audit."""

    missed: Sequence[Change]
    """Stand for the files that the target lacks, although no change of them waits."""

    ends_round: bool

    trouble: str = ""
    """A sentence about a failure that has not stopped the step."""


class ChangeSender(Protocol):
    """Sends the changes of one delivery."""

    @property
    def address(self) -> str:
        """Return where the changes go, without secrets."""

    @property
    def batch_max(self) -> int:
        """Return the most changes that `send` takes."""

    @property
    def alone_above(self) -> float:
        """Return the size in bytes above which a file takes so long that it is sent alone."""

    def is_wanted(self, change: Change) -> bool:
        """Return False for a change that the rules of the delivery leave out."""

    async def send(self, changes: Sequence[Change]) -> None:
        """Return when the target has the changes. Else raise `DeliveryFailed` or `DynamoError`.

        Several calls run at once, but never two for one file. A change may be outdated or come
        twice. The call is cancelled when this member stops sending.
        """

    async def check(self) -> None:
        """Raise as `send` would if the target is lost. This is called while nothing waits."""


@runtime_checkable
class AuditingSender(ChangeSender, Protocol):
    """A sender that can find out what its target lacks. So its worker may forget a change."""

    @property
    def audit_at(self) -> float:
        """Return the time of the clock from which on the next step of the audit is due."""

    async def audit(self, is_waiting: Callable[[str], bool]) -> Audited:
        """Do one step, or raise as `send` would. `is_waiting` tells if a file will be sent."""

    def hurry(self) -> None:
        """Begin a round of the audit at full speed, unless a quick one is under way."""

    def amend(self, status: DeliveryStatus) -> DeliveryStatus:
        """Return the state of the delivery with what only the sender knows."""


class TargetKind(Protocol):
    """The targets of one kind that a node knows.

    Implemented by `dynamo.features.webhooks.service.Webhooks` and
    `dynamo.features.mirrors.service.Mirrors`.
    """

    @property
    def kind(self) -> Kind: ...

    @property
    def at_once(self) -> Mapping[str, int]:
        """Return the targets that this node knows by name, each with the number of calls of
        `ChangeSender.send` that may run at once for all buckets together."""

    def list_deliveries(self, bucket: Bucket) -> Iterable[Delivery]:
        """Return the deliveries that a bucket's documents order, also those to unknown targets.

        This is asked again whenever the bucket or an entry of the table of buckets has changed.
        """

    def find_problems(self, deliveries: Sequence[DeliveryStatus], now: float) -> Iterable[Problem]:
        """Return the problems of the deliveries of this kind among all that are troubled."""

    def make_sender(self, bucket: Bucket, delivery: Delivery) -> ChangeSender:
        """Return the sender of a delivery whose target is in `at_once`."""
