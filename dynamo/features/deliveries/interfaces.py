"""The interfaces that webhooks and mirrors implement for delivery workers."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from dynamo.api.deliveries import DeliveryStatus, Kind
from dynamo.errors import Unavailable
from dynamo.features.deliveries.rules.delete_order import Damage, DeletePermits
from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.problems.rules.snapshot import Problem

ERROR_CHARS_MAX = 1000
"""The longest error in a status. It has room for a target's message and the advice after it."""


class DeliveryFailed(Unavailable):
    """A failed delivery attempt. The message is shown to users, and must not contain secrets.

    `is_down` means that the whole target is affected, or that it did not respond. The worker then
    backs off longer, and blames a file only if others arrive meanwhile.
    """

    code = "delivery_failed"

    def __init__(self, reason: str, *, is_down: bool = False) -> None:
        super().__init__(reason)
        self.is_down = is_down


class FileFailure(NamedTuple):
    """Why one file of a batch failed."""

    reason: str

    refused_bytes: int | None
    """Size of the file that the target rejected, or None if the failure was local."""

    damage: Damage | None = None


class FilesFailed(DeliveryFailed):
    """A partial failure: these files failed, and the rest of the batch was delivered."""

    def __init__(self, files: Mapping[str, FileFailure]) -> None:
        super().__init__(next(iter(files.values())).reason)
        self.files = files


class AuditStepResult(NamedTuple):
    """The result of one step of an audit."""

    missed_changes: Sequence[Change]
    """Synthetic changes for files that the target lacks and that are not queued."""

    ends_round: bool

    warning: str = ""
    """A description of any non-fatal failure."""


class ChangeSender(Protocol):
    """Sends one bucket's changes to one target."""

    @property
    def address(self) -> str:
        """The target's address, without secrets."""

    @property
    def batch_max(self) -> int:
        """Maximum changes per call of `send`."""

    @property
    def batched_bytes_max(self) -> float:
        """Files larger than this many bytes are not batched."""

    def is_wanted(self, change: Change) -> bool:
        """Return False for a change that the target's filters exclude."""

    async def send(self, changes: Sequence[Change]) -> None:
        """Deliver changes, or raise `DeliveryFailed` or another `DynamoError`.

        Calls run concurrently, but never for the same file, and are cancelled when the worker
        stops. Changes may be outdated or duplicated.
        """

    async def probe_target(self) -> None:
        """Probe the target while the worker is idle. Raise if it is unreachable."""


@runtime_checkable
class AuditingSender(ChangeSender, Protocol):
    """A sender that can rediscover undelivered files, so its worker may drop them from the
    queue. It sends states and not events, and its deletes wait for earlier writes."""

    async def send(self, changes: Sequence[Change], permits: DeletePermits | None = None) -> None:
        """Deliver changes, but delete a file or version only if `permits.request` allows it."""

    @property
    def audit_at(self) -> float:
        """The reactor time at which the next audit step is due."""

    async def audit(self, is_waiting: Callable[[str], bool]) -> AuditStepResult:
        """Run one audit step, raising like `send`. `is_waiting(key)` tells if a file is queued."""

    def request_fast_round(self) -> None:
        """Start a fast audit round, unless one is already running."""

    async def track_lag(self, status: DeliveryStatus) -> None:
        """Note the status of a worker that has read the feed to its end."""

    def amend_status(self, status: DeliveryStatus) -> DeliveryStatus:
        """Add the audit's findings to a delivery status."""


class TargetKind(Protocol):
    """A type of delivery target, implemented by `Webhooks` and `Mirrors`."""

    @property
    def kind(self) -> Kind: ...

    @property
    def concurrency_limits(self) -> Mapping[str, int]:
        """The concurrency limit of each known target, by name, shared by all buckets."""

    def list_deliveries(self, bucket: Bucket) -> Iterable[Delivery]:
        """Return a bucket's configured deliveries, including those to unknown targets.

        Called again whenever the bucket or an entry of the bucket table changes.
        """

    def find_problems(self, deliveries: Sequence[DeliveryStatus], now: float) -> Iterable[Problem]:
        """Return the health problems of the deliveries that belong to this target type."""

    def make_sender(self, bucket: Bucket, delivery: Delivery) -> ChangeSender:
        """Create the sender for a delivery. Its target must be configured on this member."""
