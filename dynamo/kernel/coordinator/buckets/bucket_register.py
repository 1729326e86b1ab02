"""An atomic register for each bucket's metadata: read from a majority, written to all members.

This is the ABD register (Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing
Systems", 1995), with a merge in place of timestamp comparison. Each host has one vote. Deadlines
are reactor times.

Members serve clients from their local table, so one that misses a write is notified over gossip and
catches up before it serves again.
"""

from functools import reduce
from typing import Any

import attrs
from twisted.internet.defer import Deferred, DeferredList, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, PeerUnreachable, QuorumNotMet, StorageFault
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import INTENT, Bucket, describe_name
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.quorum.counting import JointQuorum, majority
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.bucket_sync import BucketSync
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.peer_messages import (
    BucketForward,
    BucketMerge,
    BucketRead,
    BucketsReply,
)
from dynamo.runtime.single_flight import SingleFlight
from dynamo.runtime.steps import yield_to_reactor

NAMESPACE = b"buckets!"
"""A pseudo bucket id, used to hash bucket names onto the ring."""
LIVE_STATES = ("alive", "suspect")
RETRY_S = 0.1
STRAGGLER_TIMEOUT_S = 0.3
"""Seconds after which a bucket read or write proceeds without an unresponsive member."""
READ_TIMEOUT_S = 2.0
"""Timeout of a majority read of bucket metadata."""
REVALIDATE_TIMEOUT_S = 1.0
"""Timeout for revalidating a locally known bucket while this node may be stale."""
FIRST_ATTEMPT_S = 0.5
"""Initial timeout for a member to store bucket metadata. It doubles with each retry."""

_BucketRequests = ScatterGather[str, BucketsReply]


@attrs.define(eq=False, repr=False)
class BucketRegister:
    """Reads and writes bucket metadata across the cluster."""

    view: ClusterView
    table: BucketTable
    clock: IReactorTime
    stamps: StampClock
    """The hybrid clock. Replies advance it, so a recreated bucket is newer than its old files."""
    _revalidations: SingleFlight[tuple[str, int], Bucket] = attrs.field(factory=SingleFlight)
    _revalidations_sent: int = 0

    async def read_latest(self, name: str, deadline: float, *, queries_all: bool = False) -> Bucket:
        """Read a bucket's metadata from a majority, writing it back if replicas differ.

        `queries_all` queries all members at once, so that an unresponsive one adds no delay. Raises
        `QuorumNotMet` at `deadline` or after `READ_TIMEOUT_S`.
        """
        local_name = self.view.name
        requests = _BucketRequests(self.clock)
        deadline = min(deadline, self._now() + READ_TIMEOUT_S)
        quorums = self._quorums()
        live_members = self._live_voters(name)
        live_members.sort(key=self.view.is_healthy, reverse=True)
        first_count = len(live_members) if queries_all else majority(len(live_members))
        for nodes, timeout_s in (
            (live_members[:first_count], STRAGGLER_TIMEOUT_S),
            (live_members[first_count:], READ_TIMEOUT_S),
        ):
            for node in nodes:
                call = self.view.replica(node).call(BucketRead(name))
                requests.track(node, call.addTimeout(READ_TIMEOUT_S, self.clock))
            remaining_s = max(deadline - self._now(), 0.0)
            await requests.wait(
                min(timeout_s, remaining_s),
                lambda: quorums.is_met({local_name, *requests.responses}),
            )
            if quorums.is_met({local_name, *requests.responses}):
                break
        else:
            shortfall = quorums.shortfall({local_name, *requests.responses})
            raise _quorum_error("look-up", name, shortfall, requests.describe_failures())
        for reply in requests.responses.values():
            self.stamps.observe(reply.stamp)
        states = [self.table.get_committed(name), *_list_replied_states(name, requests)]
        latest_state = reduce(Bucket.merge, states)
        if any(state != latest_state for state in states):
            # The write-back may reveal a competing creation that is still in flight.
            merged_state = await self.replicate(latest_state, self._now() + READ_TIMEOUT_S)
            if merged_state.generation == latest_state.generation and INTENT in dict(
                merged_state.changes
            ):
                return latest_state.with_intent(dict(merged_state.changes)[INTENT])
        return latest_state

    def revalidate(self, name: str) -> Deferred[Bucket]:
        """Like `read_latest`, but the callers of one reactor iteration share the read.

        None joins a read that has been sent, because it could miss a change that precedes the call.
        """

        async def read() -> Bucket:
            await yield_to_reactor(self.clock)
            self._revalidations_sent += 1
            return await self.read_latest(name, self._now() + REVALIDATE_TIMEOUT_S)

        key = (name, self._revalidations_sent)
        return self._revalidations.run(key, lambda: Deferred.fromCoroutine(read()))

    async def merge_majority(self, deadline: float) -> None:
        """Merge a majority's bucket tables into the local one. Raises `QuorumNotMet`."""
        requests = ScatterGather[str, None](self.clock)
        quorums = self._quorums()
        local_name = self.view.name
        for node in self._live_voters(""):
            sync = BucketSync(self.table, self.view.replica(node), self.clock)
            requests.track(node, Deferred.fromCoroutine(sync.pull()))
        await requests.wait(
            max(deadline - self._now(), 0.0),
            lambda: quorums.is_met({local_name, *requests.responses}),
        )
        if not quorums.is_met({local_name, *requests.responses}):
            shortfall = quorums.shortfall({local_name, *requests.responses})
            raise QuorumNotMet("list of all buckets", *shortfall, requests.describe_failures())

    async def replicate(self, bucket: Bucket, deadline: float) -> Bucket:
        """Replicate a ballot or a read's write-back to a majority, and return the merged replies.

        It must contain no new client-visible change. Raises `QuorumNotMet` at the `deadline`.
        """
        self._check_deadline(bucket, deadline)
        requests = _BucketRequests(self.clock)
        failure = await self._write_majority(bucket, requests, deadline)
        if failure is not None:
            raise _quorum_error("look-up", bucket.name, *failure)
        peer_states = _list_replied_states(bucket.name, requests)
        return reduce(Bucket.merge, [bucket, self.table.get(bucket.name), *peer_states])

    async def publish(self, bucket: Bucket, deadline: float) -> Bucket:
        """Write new bucket metadata to all members. Return it merged with a majority's states.

        On return it is durable on a majority, and every other live member has it or knows that it
        is stale. Raises `QuorumNotMet` at the `deadline`.
        """
        self._check_deadline(bucket, deadline)
        requests = _BucketRequests(self.clock)
        failure = await self._write_majority(bucket, requests, deadline)
        if failure is not None:
            shortfall, reason = failure
            raise _quorum_error(
                "change", bucket.name, shortfall, f"{reason}; the change may still take effect"
            )
        merged_state = reduce(Bucket.merge, [bucket, *_list_replied_states(bucket.name, requests)])
        await self._notify_stragglers(requests)
        return merged_state

    def forward(self, op: BucketForward) -> Deferred[BucketsReply]:
        """Relay bucket metadata to a member that the sender cannot reach directly."""

        def on_timeout(result: Any, seconds: float) -> Any:
            raise PeerUnreachable(op.to, f"did not respond for {seconds:g} s")

        response = self.view.replica(op.to).call(BucketMerge((op.bucket,)))
        return response.addTimeout(READ_TIMEOUT_S, self.clock, on_timeout)

    def ranking(self, name: str) -> list[str]:
        """Return the voting members in the preference order for this bucket name."""
        ring = self.view.ring
        return list(map(host_of, ring.ranking(ring.partition(NAMESPACE, name.encode()))))

    def _check_deadline(self, bucket: Bucket, deadline: float) -> None:
        if self._now() >= deadline:
            # This process may have been stopped for hours, and the client has given up long ago.
            reason = "this node took too long, so nothing was changed"
            raise _quorum_error(
                "change", bucket.name, self._quorums().shortfall(frozenset()), reason
            )

    async def _write_majority(
        self, bucket: Bucket, requests: _BucketRequests, deadline: float
    ) -> tuple[tuple[int, int], str] | None:
        """Send bucket metadata to all members, and wait until a majority has stored it.

        Return None on success, or ((stored, needed), reason) at `deadline`. `requests` collects the
        replies.
        """
        # Store a bucket deletion locally last. Otherwise a coordinator that crashed before
        # replicating it would later delete files written meanwhile. System entries have no files.
        local_name = self.view.name
        stores_locally_last = bucket.deleted and not bucket.is_system_entry

        def is_met(*extra_names: str) -> bool:
            return self._quorums().is_met({*requests.responses, *extra_names})

        def is_own_copy_due() -> bool:
            is_tried = (
                local_name in requests.pending
                or local_name in requests.responses
                or local_name in requests.errors
            )
            return not is_tried and (not stores_locally_last or is_met(local_name))

        while True:
            if is_own_copy_due():
                requests.track(
                    local_name, self.view.replica(local_name).call(BucketMerge((bucket,)))
                )
            # This process may have been stopped in the loop. Then the client has given up.
            for name in self._live_peers() if self._now() < deadline else ():
                is_sent = name in requests.pending or name in requests.responses
                if not is_sent and may_be_up(self.view, name):
                    delay_s = RETRY_S if name in requests.errors else 0.0
                    requests.track(
                        name,
                        Deferred.fromCoroutine(
                            self._send_with_retries(name, bucket, deadline, delay_s)
                        ),
                    )
            if is_met():
                await self._apply_locally(bucket, requests)
                return None
            if self._now() >= deadline:
                reason = requests.describe_failures() or "the other members are down"
                return self._quorums().shortfall({*requests.responses, local_name}), reason
            wait_s = min(RETRY_S, deadline - self._now())
            if requests.pending:
                await requests.wait(wait_s, lambda: is_met() or is_own_copy_due())
            else:  # Nobody is left to ask until a member comes back.
                await deferLater(self.clock, wait_s)  # type: ignore[arg-type]

    async def _apply_locally(self, bucket: Bucket, requests: _BucketRequests) -> None:
        """Apply committed metadata locally, in memory if the disk fails."""
        local_state = self.table.get(bucket.name)
        if local_state.merge(bucket) != local_state:
            await requests.wait(STRAGGLER_TIMEOUT_S, lambda: self.view.name not in requests.pending)
            self.table.apply_uncommitted([bucket])

    async def _notify_stragglers(self, requests: _BucketRequests) -> None:
        """Wait briefly for the remaining members, then notify those that missed the write."""

        def find_stragglers() -> list[str]:
            return [
                n
                for n in sorted(requests.pending)
                if self.view.is_healthy(n) and n not in excluded_names
            ]

        excluded_names = {*requests.errors, self.view.name}
        await requests.wait(
            max(STRAGGLER_TIMEOUT_S, self.view.silence_grace_s()), lambda: not find_stragglers()
        )
        for name in find_stragglers():
            self.view.report_request(name, False)
        stale_members = [name for name in self._live_peers() if name not in requests.responses]
        # If the client leaves, the reminders are cancelled, and that is no error.
        await DeferredList(
            [self.view.send_reminder(name) for name in stale_members], consumeErrors=True
        )

    async def _send_with_retries(
        self, name: str, bucket: Bucket, deadline: float, delay_s: float
    ) -> BucketsReply:
        """After `delay_s` seconds, send bucket metadata to one member, retrying until `deadline`.

        Every second attempt is relayed through another member, in case the direct route is broken.
        """
        attempts = 0
        timeout = FIRST_ATTEMPT_S
        if delay_s:
            await deferLater(self.clock, delay_s)  # type: ignore[arg-type]
        while True:
            if self._now() >= deadline:
                raise PeerUnreachable(name, "did not receive the change in time", sent=attempts > 0)
            response = self._send_once(name, bucket, attempts)
            try:
                return await response.addTimeout(timeout, self.clock)
            except StorageFault:
                raise
            except DynamoError, TimeoutError:
                if not may_be_up(self.view, name) or self._now() + RETRY_S >= deadline:
                    raise
            await deferLater(self.clock, RETRY_S)  # type: ignore[arg-type]
            attempts = attempts + 1
            timeout = timeout * 2

    def _live_peers(self) -> list[str]:
        """Return the other members that may be up, also those that are not in the ring yet."""
        return [
            m.name
            for m in self.view.members()
            if m.liveness in LIVE_STATES and m.name != self.view.name
        ]

    def _send_once(self, name: str, bucket: Bucket, attempts: int) -> Deferred[BucketsReply]:
        """Make one attempt to send bucket metadata to a member, directly or through a relay."""
        relays = [n for n in self.ranking(bucket.name) if n not in (name, self.view.name)]
        relays = [n for n in relays if self.view.is_healthy(n)]
        if attempts % 2 and relays:
            relay = relays[attempts // 2 % len(relays)]
            return self.view.replica(relay).call(BucketForward(name, bucket))
        return self.view.replica(name).call(BucketMerge((bucket,)))

    def _now(self) -> float:
        return self.clock.seconds()

    def _live_voters(self, name: str) -> list[str]:
        """Return the other voting members that may be up, of both rings during a ring change."""
        second_ring_hosts = () if self.view.second_ring is None else self.view.second_ring.hosts
        voters = dict.fromkeys([*self.ranking(name), *second_ring_hosts])
        return [node for node in voters if node != self.view.name and may_be_up(self.view, node)]

    def _quorums(self) -> JointQuorum:
        """Return the required quorum: a majority of the hosts in each active ring."""
        rings = (self.view.ring, self.view.second_ring)
        groups = [frozenset(ring.hosts) for ring in rings if ring is not None]
        return JointQuorum(tuple((group, majority(len(group))) for group in groups))


def _quorum_error(
    operation: str, name: str, shortfall: tuple[int, int], reason: str
) -> QuorumNotMet:
    return QuorumNotMet(f"{operation} of {describe_name(name)}", *shortfall, reason)


def _list_replied_states(name: str, requests: _BucketRequests) -> list[Bucket]:
    return [
        next((state for state in reply.buckets if state.name == name), Bucket(name))
        for reply in requests.responses.values()
    ]
