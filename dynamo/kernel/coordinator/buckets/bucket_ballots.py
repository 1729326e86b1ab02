"""Serialises concurrent read-modify-write updates of a bucket's metadata.

- A request first takes a short lease (a *claim*) from one member. That avoids most conflicts.
- For safety it also announces its timestamp to a majority as a Paxos-style ballot. The update
  counts only if a majority stores it before seeing a higher ballot; otherwise it is retried.

Members only grant leases and merge states, so older releases can take part.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random

import attrs
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError, NoSuchBucket, NotReady
from dynamo.kernel.coordinator.buckets.bucket_register import BucketRegister
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import ENTRY_PREFIX, Bucket, Claims
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.wire.peer_messages import BucketClaim, BucketClaimReply

CLAIM_TIMEOUT_S = 0.3
"""Timeout after which the lease is requested from the next node."""
CLAIM_S = 2.0
"""Duration of a lease on a bucket's next change."""
PAUSE_S = (0.01, 0.2)
"""Range of the random delay before a conflicting update is retried."""
CHANGE_PREFIX = ENTRY_PREFIX + "turn/"
"""Prefix of the lease name for a bucket's next change. It collides with no bucket."""
STAMP_CLASSES = 1024
"""Ballots modulo this number identify the proposing member, which makes them unique."""

Derive = Callable[[Bucket, int], Awaitable[Bucket]]
"""Computes new bucket metadata from the current state and a timestamp. It may raise, and may be
called repeatedly."""


@attrs.define(eq=False)
class BucketBallots:
    """Runs ballots for bucket updates, and grants leases to other nodes."""

    view: ClusterView
    register: BucketRegister
    clock: IReactorTime
    stamps: StampClock
    rng: Random
    _claims: Claims = attrs.field(factory=lambda: Claims(CLAIM_S))
    _last: dict[str, int] = attrs.field(factory=dict)
    """The last ballot issued for each bucket whose timestamps exceed the clock skew limit."""

    async def change(
        self, known: Bucket, derive: Derive, until: float, read: Callable[[], Awaitable[Bucket]]
    ) -> Bucket:
        """Apply `derive` to a bucket atomically, starting from `known`, and return the new state.

        `read` rereads the state for a retry. Raises `NoSuchBucket` if the bucket is deleted
        meanwhile, and `QuorumNotMet` or `NotReady` at the deadline `until`.
        """
        first = known
        request = ""
        sent: frozenset[str] = frozenset()

        async def follow(state: Bucket, stamp: int) -> Bucket:
            if not state.exists or state.generation != first.generation:
                raise NoSuchBucket(first.name)
            wanted = await self.register.fit(state, await derive(state, stamp))
            # Rewrite the parts that an earlier attempt sent, which a higher ballot may still undo.
            return wanted.restamp(sent, stamp)

        while True:
            stamp = self._stamp(known)
            request = request or f"{self.view.name}/{stamp}"
            wanted = await follow(known, stamp)
            if wanted.is_like(known):
                # No change, but an earlier request may have reached only some members.
                await self.register.publish(wanted, until)
                return wanted
            claim = BucketClaim(CHANGE_PREFIX + known.name, known.revision, request)
            if await self.claim(known.name, claim) is not None:
                ballot = await self.register.fit(known, known.with_ballot(stamp))
                base = await self.register.spread(ballot, until)
                if base.last_ballot <= stamp:
                    wanted = await follow(base, stamp)
                    held = await self.register.publish(wanted, until)
                    if not held.has_overtaken(wanted, stamp):
                        return wanted
                    sent = wanted.parts_of(stamp)
            await self._pause(known.name, until, is_sent=bool(sent))
            known = await read()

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
        known = self.register.table.get(op.name)
        new = known.generation < op.generation and self._claims.grant(
            op.name, op.generation, op.request, self.clock.seconds()
        )
        return BucketClaimReply(self.view.name, known, new)

    def _stamp(self, known: Bucket) -> int:
        """Return a unique ballot above every ballot in the given bucket metadata."""
        after = max(known.last_ballot, self._last.pop(known.name, 0))
        least = self.stamps.tick(after=after)
        own = sum(member.name < self.view.name for member in self.view.members())
        stamp = least + (own - least) % STAMP_CLASSES
        self.stamps.observe(stamp)
        if stamp > self.stamps.hybrid.last:
            self._last[known.name] = stamp
        return stamp

    async def _pause(self, name: str, until: float, *, is_sent: bool) -> None:
        """Back off after a conflict. Raise `NotReady` if no time is left for another ballot."""
        if self.clock.seconds() + 2 * PAUSE_S[1] >= until:
            outcome = "may still take effect" if is_sent else "was not made"
            raise NotReady(
                f"Other requests kept changing the bucket {name!r}, so this change {outcome}. Try "
                "again."
            )
        await deferLater(self.clock, self.rng.uniform(*PAUSE_S))  # type: ignore[arg-type]
