"""Assigns webhook and mirror deliveries to members, and reports their status.

There is no leader. Each delivery ranks the members, and the first live one that knows the target
runs it. A brief disagreement only causes duplicates. Members poll those ranked above them for
missing targets and failures. No timer runs while the cluster has no deliveries.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from twisted.internet.defer import DeferredList, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.features.deliveries.coroutine_group import CoroutineGroup
from dynamo.features.deliveries.http_client.client import HttpClients
from dynamo.features.deliveries.interfaces import TargetKind
from dynamo.features.deliveries.messages import DeliveriesRead, DeliveriesReply
from dynamo.features.deliveries.progress import ProgressRecord
from dynamo.features.deliveries.rules.deliveries import (
    Delivery,
    DeliveryStatus,
    is_troubled,
    sending_order,
)
from dynamo.features.deliveries.rules.problems import sort_by_urgency
from dynamo.features.deliveries.worker import (
    DeliveryWorker,
    TargetScheduler,
    WorkerContext,
    name_delivery,
)
from dynamo.features.feed.rules.changes import PAGE_MAX, Feed
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.replica.fan_out import ask_members
from dynamo.kernel.wire.protocol import HOSTS_AND_FEEDS
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

TICK_S = 0.5
"""Interval between checks of member health."""

POLL_S = 2.0
"""Interval and timeout for polling a member. The interval grows beyond eight members."""

MISSED_POLLS_MAX = 4
"""Consecutive missed polls after which a member's deliveries are reassigned."""

CHANGES_MAX, SHARE_MIN = 20_000, 32
"""Feed entries that a member's workers may read at a time: in total, and at least per worker."""

SAVE_LAST_S = 1.0
"""How long shutdown waits for the final checkpoints."""


class _BucketDelivery(NamedTuple):
    """A delivery of one generation of a bucket."""

    bucket: str
    bucket_id: bytes
    delivery: Delivery

    @property
    def key(self) -> tuple[str, str, str]:
        return self.bucket, self.delivery.kind, self.delivery.id

    @property
    def target(self) -> tuple[str, str]:
        return self.delivery.kind, self.delivery.target


class DeliveryService:
    def __init__(
        self,
        coordinator: Coordinator,
        feed: Feed,
        http: HttpClients,
        kinds: Iterable[TargetKind],
        keep_s: float,
    ) -> None:
        """`http` is closed on shutdown. `keep_s` is the change feed's retention."""
        self.kinds = {each.kind: each for each in kinds}
        self.schedulers: dict[tuple[str, str], TargetScheduler] = {}
        """The scheduler of each target that this member has used, by (kind, name)."""
        self._wall_ms = coordinator.wall_ms
        self._http = http
        self._coordinator = coordinator
        self._view = coordinator.view
        self._buckets = coordinator.buckets.table
        self._clock: IReactorTime = http.reactor
        self._context = WorkerContext(feed=feed, clock=self._clock, keep_s=keep_s)
        self._orders: dict[str, tuple[_BucketDelivery, ...]] = {}
        """The deliveries of each bucket that has any."""
        self._senders: dict[_BucketDelivery, str] = {}
        """The member that runs each delivery, "" if none can."""
        self._workers: dict[_BucketDelivery, DeliveryWorker] = {}
        self._polled_members: list[str] = []
        """The members to poll: those that run a delivery, or rank above the one that does."""
        self._last_replies: dict[str, DeliveriesReply] = {}
        self._missed_polls: Counter[str] = Counter()
        self._assigned_at: object = None
        """The membership revision of the last assignment, or None to force a new one."""
        self._ask_at = 0.0
        self._timer = Repeater(self._clock, self._tick)
        self._work = CoroutineGroup()
        self._is_running = False

    def handlers(self) -> dict[Any, Any]:
        return {DeliveriesRead: lambda op: succeed(self._answer(op))}

    def start(self) -> None:
        self._is_running = True
        self._buckets.watchers.append(self._bucket_changed)
        for bucket in self._buckets.live.values():
            self._load_deliveries(bucket)

    async def stop(self) -> None:
        """Stop all workers, and wait briefly for their checkpoints."""
        self._is_running = False
        self._timer.stop()
        for order in list(self._workers):
            self._end(order)
        if self._work:
            await DeferredList(list(self._work)).addTimeout(
                SAVE_LAST_S, self._clock, lambda result, seconds: None
            )
        self._http.close()

    # Status.

    async def describe(self, bucket: str = "") -> list[DeliveryStatus]:
        """Return the present state of the deliveries of a bucket, or of all buckets."""
        self._assign()
        orders = [order for order in self._senders if bucket in ("", order.bucket)]
        members = sorted({self._senders[order] for order in orders} - {""})
        replies = await self._ask(members, DeliveriesRead(False, bucket))
        statuses = _by_sender(replies.values())
        found = []
        for order in sorted(orders, key=lambda order: (order.bucket, order.target)):
            member = self._senders.get(order, "")
            found.append(statuses.get((member, *order.key)) or _placeholder_status(order, member))
        return found

    def problems(self) -> list[Problem]:
        """Return the problems of all targets of the cluster, for the self-check."""
        troubled = self.troubled()
        now = self._wall_ms() / 1000
        kinds = (kind for _, kind in sorted(self.kinds.items()))
        return sort_by_urgency(each for kind in kinds for each in kind.find_problems(troubled, now))

    def troubled(self) -> list[DeliveryStatus]:
        """Return the cluster's failing or lagging deliveries, as of the last poll."""
        statuses = _by_sender([*self._last_replies.values(), self._answer(DeliveriesRead(True))])
        found = (
            statuses.get((member, *order.key)) if member else _placeholder_status(order, "")
            for order, member in self._senders.items()
        )
        return [status for status in found if status is not None]

    def describe_own(self, bucket: str = "") -> Iterator[DeliveryStatus]:
        """Yield the state of the deliveries that this member runs, of a bucket or of all."""
        for order, worker in self._workers.items():
            if bucket in ("", order.bucket):
                yield worker.describe()

    def _answer(self, op: DeliveriesRead) -> DeliveriesReply:
        now_ms = self._wall_ms()
        own = self.describe_own(op.bucket)
        wanted = tuple(each for each in own if not op.is_troubled or is_troubled(each, now_ms))
        return DeliveriesReply(wanted, self._lacking())

    def _lacking(self) -> tuple[tuple[str, str], ...]:
        named = {order.target for orders in self._orders.values() for order in orders}
        if self._is_running and self._view.joined:
            named -= {(kind, name) for kind, each in self.kinds.items() for name in each.at_once}
        return tuple(sorted(named))

    async def _ask(self, members: list[str], op: DeliveriesRead) -> dict[str, DeliveriesReply]:
        replies, _ = await ask_members(self._view, self._clock, members, op, POLL_S)
        return {name: replies[name] for name in members if name in replies}

    async def _poll_members(self) -> None:
        """Poll the members that rank above this one for some delivery."""
        members = self._polled_members
        replies = await self._ask(members, DeliveriesRead(True))
        before = self._blockers()
        self._missed_polls = Counter(
            {n: self._missed_polls[n] + 1 for n in members if n not in replies}
        )
        merged = {**self._last_replies, **replies}
        self._last_replies = {name: merged[name] for name in members if name in merged}
        if self._blockers() != before:
            self._assigned_at = None

    def _blockers(self) -> dict[str, tuple[tuple[str, str], ...] | None]:
        """Return the targets that each member cannot serve, or None if it is unresponsive."""
        lacking = {
            name: reply.lacking for name, reply in self._last_replies.items() if reply.lacking
        }
        unresponsive = [
            name for name, count in self._missed_polls.items() if count >= MISSED_POLLS_MAX
        ]
        return {**lacking, **dict.fromkeys(unresponsive)}

    # Assignment.

    def _bucket_changed(self, changed: Bucket) -> None:
        # A bucket table entry may define a target or its encryption key.
        for name in list(self._orders) if changed.is_entry else [changed.name]:
            self._load_deliveries(self._buckets.get(name))
        if changed.is_entry and self._orders:
            self._assigned_at = None

    def _load_deliveries(self, bucket: Bucket) -> None:
        kinds = self.kinds.values() if bucket.exists else ()
        deliveries = (each for kind in kinds for each in kind.list_deliveries(bucket))
        orders = tuple(_BucketDelivery(bucket.name, bucket.bucket_id, each) for each in deliveries)
        if orders == self._orders.get(bucket.name, ()) or not self._is_running:
            return
        self._orders[bucket.name] = orders
        if not orders:
            del self._orders[bucket.name]
        self._assigned_at = None
        # Apply the new rules before the next write.
        self._timer.wake()

    async def _tick(self) -> float | None:
        self._assign()
        if self._polled_members and self._clock.seconds() >= self._ask_at:
            self._ask_at = self._clock.seconds() + POLL_S * max(1, len(self._polled_members) / 8)
            self._work.begin(self._poll_members())
        return TICK_S if self._orders else None

    def _assign(self) -> None:
        """Reassign deliveries if anything has changed, and start or stop local workers."""
        view = self._view
        if self._assigned_at == (view.revision, view.joined) or not self._is_running:
            return
        self._assigned_at = (view.revision, view.joined)
        members = [member.name for member in view.ring.members] if view.joined else []
        up = {name for name in members if view.is_healthy(name) or view.is_doubtful(name)}
        up -= set(view.protocol.members_before(HOSTS_AND_FEEDS))
        blockers = {**self._blockers(), view.name: self._lacking()}
        relied_on: set[str] = set()
        self._senders = {}
        for order in (each for orders in self._orders.values() for each in orders if members):
            self._senders[order] = ""
            for name in filter(up.__contains__, sending_order(members, *order[1:])):
                relied_on.add(name)
                lacking = blockers.get(name, ())
                if lacking is not None and order.target not in lacking:
                    self._senders[order] = name
                    break
        self._polled_members = sorted(relied_on - {view.name})
        for order in [each for each in self._workers if self._senders.get(each) != view.name]:
            self._end(order)
        own = [order for order, member in self._senders.items() if member == view.name]
        self._context.share = min(PAGE_MAX, max(SHARE_MIN, CHANGES_MAX // max(1, len(own))))
        for order in own:
            if order not in self._workers:
                self._start_worker(order)

    def _start_worker(self, order: _BucketDelivery) -> None:
        delivery = order.delivery
        kind = self.kinds[delivery.kind]
        scheduler = self.schedulers.setdefault(order.target, TargetScheduler(0))
        scheduler.at_once = kind.at_once[delivery.target]
        sender = kind.make_sender(self._buckets.get(order.bucket), delivery)
        record = ProgressRecord(self._coordinator, order.bucket, delivery)
        worker = self._workers[order] = DeliveryWorker(self._context, record, sender, scheduler)
        worker.start()

    def _end(self, order: _BucketDelivery) -> None:
        """Stop a worker. Save its checkpoint, or delete it if the delivery was removed."""
        worker = self._workers.pop(order)
        worker.stop()
        if order.bucket_id in self._buckets.live:
            goes_on = any(each.key == order.key for each in self._orders.get(order.bucket, ()))
            self._work.begin(worker.save() if goes_on else worker.record.delete())


def _by_sender(replies: Iterable[DeliveriesReply]) -> dict[tuple[str, ...], DeliveryStatus]:
    """Index delivery statuses by (member, bucket, kind, id)."""
    statuses = (each for reply in replies for each in reply.deliveries)
    return {(each.member, each.bucket, each.kind, each.id): each for each in statuses}


def _placeholder_status(order: _BucketDelivery, member: str) -> DeliveryStatus:
    """Return the status of a delivery that is unassigned or whose member did not respond."""
    named = name_delivery(order.bucket, order.delivery)
    return DeliveryStatus(**named, state="unknown" if member else "unserved", member=member)
