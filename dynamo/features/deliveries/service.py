"""Assigns webhook and mirror deliveries to members, and reports their status.

There is no leader. Each delivery ranks the members, and the first live one that knows the target
runs it. A brief disagreement only causes duplicates. Members poll those ranked above them for
missing targets and failures. No timer runs while the cluster has no deliveries.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from twisted.internet.defer import DeferredList, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.api.deliveries import DeliveryStatus
from dynamo.features.deliveries.coroutine_group import CoroutineGroup
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.interfaces import TargetKind
from dynamo.features.deliveries.messages import DeliveriesRead, DeliveriesReply
from dynamo.features.deliveries.progress import DeliveryCheckpointStore
from dynamo.features.deliveries.rules.deliveries import Delivery, is_troubled, rank_members
from dynamo.features.deliveries.rules.problems import sort_by_urgency
from dynamo.features.deliveries.worker import (
    DeliveryWorker,
    DeliveryWorkerContext,
    TargetScheduler,
    delivery_identity_fields,
)
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.changes import PAGE_MAX
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.replica.fan_out import query_members
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

TICK_S = 0.5
"""Interval between checks of member health."""

POLL_S = 2.0
"""Interval and timeout for polling a member. The interval grows beyond eight members."""

MISSED_POLLS_MAX = 4
"""Consecutive missed polls after which a member's deliveries are reassigned."""

CHANGES_MAX = 20_000
"""Feed entries that all of a member's workers may read at a time."""

SHARE_MIN = 32
"""Feed entries that each worker may read at a time, however many workers there are."""

FINAL_SAVE_TIMEOUT_S = 1.0
"""How long shutdown waits for the final checkpoints."""


class _DeliveryJob(NamedTuple):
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
        feed: FeedReader,
        http: HttpClientFactory,
        kinds: Iterable[TargetKind],
        keep_s: float,
    ) -> None:
        """`http` is closed on shutdown. `keep_s` is the change feed's retention."""
        self.kinds = {kind.kind: kind for kind in kinds}
        self.schedulers: dict[tuple[str, str], TargetScheduler] = {}
        """The scheduler of each target that this member has used, by (kind, name)."""
        self.wall_ms = coordinator.wall_ms
        self._http = http
        self._coordinator = coordinator
        self._view = coordinator.view
        self._buckets = coordinator.buckets.table
        self._clock: IReactorTime = http.reactor
        self._context = DeliveryWorkerContext(feed=feed, clock=self._clock, keep_s=keep_s)
        self._jobs: dict[str, tuple[_DeliveryJob, ...]] = {}
        """The deliveries of each bucket that has any."""
        self._assignees: dict[_DeliveryJob, str] = {}
        """The member that runs each delivery, "" if none can."""
        self.workers: dict[_DeliveryJob, DeliveryWorker] = {}
        self._polled_members: list[str] = []
        """The members to poll: those that run a delivery, or rank above the one that does."""
        self._last_replies: dict[str, DeliveriesReply] = {}
        self._missed_polls: Counter[str] = Counter()
        self._assigned_revision: object = None
        """The membership revision of the last assignment, or None to force a new one."""
        self._poll_at = 0.0
        self._timer = Repeater(self._clock, self._tick)
        self._work = CoroutineGroup()
        self._is_running = False

    def handlers(self) -> dict[Any, Any]:
        return {DeliveriesRead: lambda request: succeed(self._handle_read(request))}

    def start(self) -> None:
        self._is_running = True
        self._buckets.watchers.append(self._on_bucket_changed)
        for bucket in self._buckets.live.values():
            self._load_deliveries(bucket)

    async def stop(self) -> None:
        """Stop all workers, and wait briefly for their checkpoints."""
        self._is_running = False
        self._timer.stop()
        for job in list(self.workers):
            self._stop_worker(job)
        if self._work:
            await DeferredList(list(self._work)).addTimeout(
                FINAL_SAVE_TIMEOUT_S, self._clock, lambda result, seconds: None
            )
        self._http.close()

    # Status.

    async def read_statuses(self, bucket: str = "") -> list[DeliveryStatus]:
        """Return the present state of the deliveries of a bucket, or of all buckets."""
        self._assign_deliveries()
        jobs = [job for job in self._assignees if bucket in ("", job.bucket)]
        members = sorted({self._assignees[job] for job in jobs} - {""})
        replies = await self._query_members(members, DeliveriesRead(False, bucket))
        by_sender = _index_by_sender(replies.values())
        statuses = []
        for job in sorted(jobs, key=lambda job: (job.bucket, job.target)):
            member = self._assignees.get(job, "")
            statuses.append(by_sender.get((member, *job.key)) or _placeholder_status(job, member))
        return statuses

    def problems(self) -> list[Problem]:
        """Return the problems of all targets of the cluster, for the self-check."""
        statuses = self.troubled_statuses()
        now = self.wall_ms() / 1000
        kinds = (kind for _, kind in sorted(self.kinds.items()))
        return sort_by_urgency(
            problem for kind in kinds for problem in kind.find_problems(statuses, now)
        )

    def troubled_statuses(self) -> list[DeliveryStatus]:
        """Return the cluster's failing or lagging deliveries, as of the last poll."""
        by_sender = _index_by_sender(
            [*self._last_replies.values(), self._handle_read(DeliveriesRead(True))]
        )
        statuses = (
            by_sender.get((member, *job.key)) if member else _placeholder_status(job, "")
            for job, member in self._assignees.items()
        )
        return [status for status in statuses if status is not None]

    def local_statuses(self, bucket: str = "") -> Iterator[DeliveryStatus]:
        """Yield the state of the deliveries that this member runs, of a bucket or of all."""
        for job, worker in self.workers.items():
            if bucket in ("", job.bucket):
                yield worker.make_status()

    def _handle_read(self, request: DeliveriesRead) -> DeliveriesReply:
        now_ms = self.wall_ms()
        local_statuses = self.local_statuses(request.bucket)
        statuses = tuple(
            status
            for status in local_statuses
            if not request.is_troubled or is_troubled(status, now_ms)
        )
        return DeliveriesReply(statuses, self._unserved_targets())

    def _unserved_targets(self) -> tuple[tuple[str, str], ...]:
        targets = {job.target for jobs in self._jobs.values() for job in jobs}
        if self._is_running and self._view.joined:
            targets -= {
                (kind, name)
                for kind, target_kind in self.kinds.items()
                for name in target_kind.concurrency_limits
            }
        return tuple(sorted(targets))

    async def _query_members(
        self, members: list[str], request: DeliveriesRead
    ) -> dict[str, DeliveriesReply]:
        replies, _ = await query_members(self._view, self._clock, members, request, POLL_S)
        return {name: replies[name] for name in members if name in replies}

    async def _poll_members(self) -> None:
        """Poll the members that rank above this one for some delivery."""
        members = self._polled_members
        replies = await self._query_members(members, DeliveriesRead(True))
        old_blockers = self._blockers()
        self._missed_polls = Counter(
            {name: self._missed_polls[name] + 1 for name in members if name not in replies}
        )
        all_replies = {**self._last_replies, **replies}
        self._last_replies = {name: all_replies[name] for name in members if name in all_replies}
        if self._blockers() != old_blockers:
            self._assigned_revision = None

    def _blockers(self) -> dict[str, tuple[tuple[str, str], ...] | None]:
        """Return the targets that each member cannot serve, or None if it is unresponsive."""
        unserved_targets = {
            name: reply.lacking for name, reply in self._last_replies.items() if reply.lacking
        }
        unresponsive_members = [
            name for name, count in self._missed_polls.items() if count >= MISSED_POLLS_MAX
        ]
        return {**unserved_targets, **dict.fromkeys(unresponsive_members)}

    # Assignment.

    def _on_bucket_changed(self, bucket: Bucket) -> None:
        # A bucket table entry may define a target or its encryption key.
        for name in list(self._jobs) if bucket.is_system_entry else [bucket.name]:
            self._load_deliveries(self._buckets.get(name))
        if bucket.is_system_entry and self._jobs:
            self._assigned_revision = None

    def _load_deliveries(self, bucket: Bucket) -> None:
        kinds = self.kinds.values() if bucket.exists else ()
        deliveries = (delivery for kind in kinds for delivery in kind.list_deliveries(bucket))
        jobs = tuple(
            _DeliveryJob(bucket.name, bucket.bucket_id, delivery) for delivery in deliveries
        )
        if jobs == self._jobs.get(bucket.name, ()) or not self._is_running:
            return
        self._jobs[bucket.name] = jobs
        if not jobs:
            del self._jobs[bucket.name]
        self._assigned_revision = None
        # Apply the new rules before the next write.
        self._timer.wake()

    async def _tick(self) -> float | None:
        self._assign_deliveries()
        if self._polled_members and self._clock.seconds() >= self._poll_at:
            self._poll_at = self._clock.seconds() + POLL_S * max(1, len(self._polled_members) / 8)
            self._work.spawn(self._poll_members())
        return TICK_S if self._jobs else None

    def _assign_deliveries(self) -> None:
        """Reassign deliveries if anything has changed, and start or stop local workers."""
        view = self._view
        if self._assigned_revision == (view.revision, view.joined) or not self._is_running:
            return
        self._assigned_revision = (view.revision, view.joined)
        members = [member.name for member in view.ring.members] if view.joined else []
        live_members = {
            name for name in members if view.is_healthy(name) or view.is_suspected(name)
        }
        blockers = {**self._blockers(), view.name: self._unserved_targets()}
        members_to_poll: set[str] = set()
        self._assignees = {}
        for job in (job for jobs in self._jobs.values() for job in jobs if members):
            self._assignees[job] = ""
            for name in filter(live_members.__contains__, rank_members(members, *job[1:])):
                members_to_poll.add(name)
                unserved_targets = blockers.get(name, ())
                if unserved_targets is not None and job.target not in unserved_targets:
                    self._assignees[job] = name
                    break
        self._polled_members = sorted(members_to_poll - {view.name})
        for job in [job for job in self.workers if self._assignees.get(job) != view.name]:
            self._stop_worker(job)
        local_jobs = [job for job, member in self._assignees.items() if member == view.name]
        self._context.page_size = min(
            PAGE_MAX, max(SHARE_MIN, CHANGES_MAX // max(1, len(local_jobs)))
        )
        for job in local_jobs:
            if job not in self.workers:
                self._start_worker(job)

    def _start_worker(self, job: _DeliveryJob) -> None:
        delivery = job.delivery
        kind = self.kinds[delivery.kind]
        scheduler = self.schedulers.setdefault(job.target, TargetScheduler(0))
        scheduler.concurrency_limit = kind.concurrency_limits[delivery.target]
        sender = kind.make_sender(self._buckets.get(job.bucket), delivery)
        record = DeliveryCheckpointStore(self._coordinator, job.bucket, delivery)
        worker = self.workers[job] = DeliveryWorker(self._context, record, sender, scheduler)
        worker.start()

    def _stop_worker(self, job: _DeliveryJob) -> None:
        """Stop a worker. Save its checkpoint, or delete it if the delivery was removed."""
        worker = self.workers.pop(job)
        worker.stop()
        if job.bucket_id in self._buckets.live:
            is_configured = any(
                current_job.key == job.key for current_job in self._jobs.get(job.bucket, ())
            )
            self._work.spawn(worker.save_checkpoint() if is_configured else worker.record.delete())


def _index_by_sender(replies: Iterable[DeliveriesReply]) -> dict[tuple[str, ...], DeliveryStatus]:
    """Index delivery statuses by (member, bucket, kind, id)."""
    statuses = (status for reply in replies for status in reply.deliveries)
    return {(status.member, status.bucket, status.kind, status.id): status for status in statuses}


def _placeholder_status(job: _DeliveryJob, member: str) -> DeliveryStatus:
    """Return the status of a delivery that is unassigned or whose member did not respond."""
    identity = delivery_identity_fields(job.bucket, job.delivery)
    return DeliveryStatus(**identity, state="unknown" if member else "unserved", member=member)
