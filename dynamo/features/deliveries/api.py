"""REST routes and metrics for the status, lag and failures of webhooks and mirrors."""

from collections.abc import Callable, Iterable, Iterator

import attrs
import msgspec

from dynamo.api import deliveries as api
from dynamo.features.deliveries.rules.problems import is_recent
from dynamo.features.deliveries.service import DeliveryService
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.http.shared_result import MAX_AGE_HEADER, SharedResult, read_max_age
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.serving import serve
from dynamo.text.redaction import redact_target_text

_LABELS = ("kind", "target")


@attrs.define(eq=False, repr=False)
class DeliveriesApi:
    coordinator: Coordinator
    deliveries: DeliveryService

    _statuses: SharedResult[list[api.DeliveryStatus]] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._statuses = SharedResult(self.coordinator.clock, self.deliveries.read_statuses)

    app = ApiRoutes()

    @serve(app, api.list_all_deliveries, ignores_query=True)
    @describe("Changes", needs="observe", balancing="repeat", headers=MAX_AGE_HEADER)
    async def list_all_deliveries(self, request: Request) -> api.Deliveries:
        await self.coordinator.list_buckets()  # Fails if this node has not joined yet.
        statuses = await self._statuses.get(read_max_age(request))
        if request.access.kind == "key":
            statuses = [
                msgspec.structs.replace(status, last_error=redact_target_text(status.last_error))
                for status in statuses
            ]
        return api.Deliveries(statuses)

    @serve(app, api.list_deliveries, ignores_query=True)
    @describe("Changes", needs="GetBucketNotification", balancing="repeat")
    async def list_deliveries(self, request: Request, bucket: str) -> api.Deliveries:
        source = await self.coordinator.find_bucket(decode_bucket(bucket))
        return api.Deliveries(await self.deliveries.read_statuses(source.name))


def delivery_readings(deliveries: DeliveryService) -> Iterator[Gauge]:
    """Yield the metrics of the deliveries that this member runs, by target."""
    by_target: dict[tuple[str, str], list[api.DeliveryStatus]] = {
        target: [] for target in deliveries.schedulers
    }
    for status in deliveries.local_statuses():
        by_target[status.kind, status.target].append(status)

    def make_gauge(name: str, aggregate: Callable[[Iterable[float]], float], field: str) -> Gauge:
        values = {
            target: aggregate([0, *(getattr(status, field) for status in statuses)])
            for target, statuses in by_target.items()
        }
        return Gauge(name, values, _LABELS)

    sent = {target: scheduler.sent for target, scheduler in deliveries.schedulers.items()}
    failed = {target: scheduler.failed for target, scheduler in deliveries.schedulers.items()}
    yield Gauge("delivered_changes", sent, _LABELS, counter=True)
    yield Gauge("delivery_failures", failed, _LABELS, counter=True)
    yield make_gauge("delivery_waiting_changes", sum, "waiting")
    yield make_gauge("delivery_refused_files", sum, "refused")
    yield make_gauge("delivery_behind_seconds", max, "behind_s")
    now = deliveries.wall_ms() / 1000
    gaps = {
        target: sum(is_recent(status.gap_ms, now) for status in statuses)
        for target, statuses in by_target.items()
    }
    yield Gauge("delivery_gaps", gaps, _LABELS)
