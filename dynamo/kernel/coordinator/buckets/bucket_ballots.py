"""Serialises concurrent read-modify-write updates of a bucket's metadata.

- A request first takes a short lease (a *claim*) from one member. That avoids most conflicts.
- For safety it also announces its timestamp to a majority as a Paxos-style ballot. The update
  counts only if a majority stores it before seeing a higher ballot; otherwise it is retried.

Members only grant leases and merge states.
"""

from collections.abc import Awaitable, Callable
from random import Random

import attrs
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, NoSuchBucket, NotReady
from dynamo.kernel.coordinator.buckets.bucket_register import BucketRegister
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import ENTRY_PREFIX, Bucket, BucketLeaseTable
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.wire.peer_messages import BucketClaim, BucketClaimReply

CLAIM_TIMEOUT_S = 0.3
"""Timeout after which the lease is requested from the next node."""
CLAIM_S = 2.0
"""Duration of a lease on a bucket's next change."""
BACKOFF_S = (0.01, 0.2)
"""Range of the random delay before a conflicting update is retried."""
CHANGE_PREFIX = ENTRY_PREFIX + "turn/"
"""Prefix of the lease name for a bucket's next change. It collides with no bucket."""
STAMP_CLASSES = 1024
"""Ballots modulo this number identify the proposing member, which makes them unique."""

DeriveState = Callable[[Bucket, int], Awaitable[Bucket]]
"""Computes new bucket metadata from the current state and a timestamp. It may raise, and may be
called repeatedly."""


@attrs.define(eq=False, repr=False)
class BucketBallotRunner:
    """Runs ballots for bucket updates, and grants leases to other nodes."""

    view: ClusterView
    register: BucketRegister
    clock: IReactorTime
    stamps: StampClock
    rng: Random
    claims: BucketLeaseTable = attrs.field(factory=lambda: BucketLeaseTable(CLAIM_S))
    _last_ballots: dict[str, int] = attrs.field(factory=dict)
    """The last ballot issued for each bucket whose timestamps exceed the clock skew limit."""

    async def change(
        self,
        bucket: Bucket,
        derive: DeriveState,
        deadline: float,
        read: Callable[[], Awaitable[Bucket]],
    ) -> Bucket:
        """Apply `derive` to a bucket atomically, starting from `bucket`, and return the new state.

        `read` rereads the state for a retry. Raises `NoSuchBucket` if the bucket is deleted
        meanwhile, and `QuorumNotMet` or `NotReady` at the `deadline`.
        """
        original = bucket
        request_id = ""
        sent_parts: frozenset[str] = frozenset()

        async def next_state(state: Bucket, stamp: int) -> Bucket:
            if not state.exists or state.generation != original.generation:
                raise NoSuchBucket(original.name)
            candidate = await derive(state, stamp)
            # Rewrite the parts that an earlier attempt sent, which a higher ballot may still undo.
            return candidate.restamp(sent_parts, stamp)

        while True:
            stamp = self._next_ballot(bucket)
            request_id = request_id or f"{self.view.name}/{stamp}"
            new_state = await next_state(bucket, stamp)
            if new_state.has_same_metadata(bucket):
                # No change, but an earlier request may have reached only some members.
                await self.register.publish(new_state, deadline)
                return new_state
            claim = BucketClaim(CHANGE_PREFIX + bucket.name, bucket.revision, request_id)
            if await self.claim(bucket.name, claim) is not None:
                base_state = await self.register.replicate(bucket.with_ballot(stamp), deadline)
                if base_state.last_ballot <= stamp:
                    new_state = await next_state(base_state, stamp)
                    merged_state = await self.register.publish(new_state, deadline)
                    if not merged_state.may_overwrite_change(new_state, stamp):
                        return new_state
                    sent_parts = new_state.settings_stamped_at(stamp)
            await self._back_off(bucket.name, deadline, is_sent=bool(sent_parts))
            bucket = await read()

    async def claim(self, name: str, op: BucketClaim) -> str | None:
        """Request the lease on a bucket's next change. Return the granting node, or None if
        denied."""
        for node in self.register.ranking(name):
            if node == self.view.name:
                break
            if not self.view.is_healthy(node):
                continue
            try:
                reply = (
                    await self.view.replica(node).call(op).addTimeout(CLAIM_TIMEOUT_S, self.clock)
                )
            except TimeoutError:
                self.view.report_request(node, False)
                continue
            except DynamoError:
                continue
            return node if reply.new else None
        return self.view.name if self.grant(op).new else None

    def grant(self, op: BucketClaim) -> BucketClaimReply:
        """Handle `BucketClaim`: grant or deny a lease."""
        bucket = self.register.table.get(op.name)
        is_granted = bucket.generation < op.generation and self.claims.grant(
            op.name, op.generation, op.request, self.clock.seconds()
        )
        return BucketClaimReply(self.view.name, bucket, is_granted)

    def _next_ballot(self, bucket: Bucket) -> int:
        """Return a unique ballot above every ballot in the given bucket metadata."""
        last_ballot = max(bucket.last_ballot, self._last_ballots.pop(bucket.name, 0))
        min_stamp = self.stamps.tick(after=last_ballot)
        member_index = sum(member.name < self.view.name for member in self.view.members())
        stamp = min_stamp + (member_index - min_stamp) % STAMP_CLASSES
        self.stamps.observe(stamp)
        if stamp > self.stamps.hybrid.last:
            self._last_ballots[bucket.name] = stamp
        return stamp

    async def _back_off(self, name: str, deadline: float, *, is_sent: bool) -> None:
        """Back off after a conflict. Raise `NotReady` if no time is left for another ballot."""
        if self.clock.seconds() + 2 * BACKOFF_S[1] >= deadline:
            outcome = "may still take effect" if is_sent else "was not made"
            raise NotReady(
                f"Other requests kept changing the bucket {name!r}, so this change {outcome}. Try "
                "again."
            )
        await deferLater(self.clock, self.rng.uniform(*BACKOFF_S))  # type: ignore[arg-type]
