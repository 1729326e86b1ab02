"""Claims and ballots, which order the requests that create or change the same bucket.

A change derives the new state of a bucket from the present one. If two requests start from the same
state, the later stamp undoes the other change. Two things prevent that:

- A request *claims* the next state at one member, which grants it to one request only. This is
  enough unless that member is silent or the request is slow. A claim itself changes nothing.
- So the request also tells most members its stamp as a *ballot*, as in Paxos. Its change counts
  only if most members store it before they know a later ballot. Every later ballot then starts from
  this change. Otherwise the request tries again with a higher one.

Members only grant claims and merge states for this, so those of earlier releases take part.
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
from dynamo.kernel.model.bucket import ENTRY_MARK, Bucket, Claims
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.wire.peer_messages import BucketClaim, BucketClaimReply

SILENT_S = 0.3
"""Seconds of silence after which another node is asked for the claim."""
CLAIM_S = 2.0
"""Seconds that a claim lasts. If its request fails, others can go on after that."""
PAUSE_S = (0.01, 0.2)
"""Shortest and longest pause of a request that waits for others, in seconds."""
CHANGE_MARK = ENTRY_MARK + "turn/"
"""Begins the name under which the next change of a bucket is claimed. No state has such a name."""
STAMP_CLASSES = 1024
"""The ballots of each member leave another remainder by this number."""

Derive = Callable[[Bucket, int], Awaitable[Bucket]]
"""Returns the state that follows a state, if the change has this stamp. It may refuse by an error,
and is called several times."""


@attrs.define(eq=False)
class BucketBallots:
    """The part of a node that changes buckets by ballots, and grants claims to all nodes."""

    view: ClusterView
    register: BucketRegister
    clock: IReactorTime
    stamps: StampClock
    rng: Random
    _claims: Claims = attrs.field(factory=lambda: Claims(CLAIM_S))
    _last: dict[str, int] = attrs.field(factory=dict)
    """This node's last stamp for each bucket whose stamps are too far ahead for its clock."""

    async def change(
        self, known: Bucket, derive: Derive, until: float, read: Callable[[], Awaitable[Bucket]]
    ) -> Bucket:
        """Change a bucket whose latest state was `known`, and return its new state.

        `read` returns the latest state again. Raises `NoSuchBucket` if the bucket is deleted
        meanwhile. Raises `QuorumNotMet` or `NotReady` at `until`, in seconds of the clock.
        """
        first, request = known, ""
        sent: frozenset[str] = frozenset()

        async def follow(state: Bucket, stamp: int) -> Bucket:
            if not state.is_there or state.generation != first.generation:
                raise NoSuchBucket(first.name)
            wanted = await self.register.fit(state, await derive(state, stamp))
            # A request that has overtaken this one may still undo what this one has sent.
            return wanted.restamp(sent, stamp)

        while True:
            stamp = self._stamp(known)
            request = request or f"{self.view.name}/{stamp}"
            wanted = await follow(known, stamp)
            if wanted.is_like(known):
                # Nothing changes. But an earlier request may have told only some members.
                await self.register.publish(wanted, until)
                return wanted
            claim = BucketClaim(CHANGE_MARK + known.name, known.revision, request)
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
        """Claim the next state of a bucket. Return the node that granted it, None if refused."""
        for node in self.register.ranking(name):
            if node == self.view.name:
                break
            if not self.view.is_healthy(node):
                continue
            try:
                reply = await self.view.replica(node).call(op).addTimeout(SILENT_S, self.clock)
            except TimeoutError:
                self.view.report_request(node, False)
                continue
            except DynamoError:
                continue
            return node if reply.new else None
        return self.view.name if self.grant(op).new else None

    def grant(self, op: BucketClaim) -> BucketClaimReply:
        """Grant or refuse a claim. Handles `BucketClaim`."""
        known = self.register.table.get(op.name)
        new = known.generation < op.generation and self._claims.grant(
            op.name, op.generation, op.request, self.clock.seconds()
        )
        return BucketClaimReply(self.view.name, known, new)

    def _stamp(self, known: Bucket) -> int:
        """Return a later ballot than all in `known`. No other request gets the same."""
        after = max(known.last_ballot, self._last.pop(known.name, 0))
        least = self.stamps.tick(after=after)
        own = sum(member.name < self.view.name for member in self.view.members())
        stamp = least + (own - least) % STAMP_CLASSES
        self.stamps.observe(stamp)
        if stamp > self.stamps.hybrid.last:
            self._last[known.name] = stamp
        return stamp

    async def _pause(self, name: str, until: float, *, is_sent: bool) -> None:
        """Wait a moment for other requests. Raise `NotReady` if no time is left for a ballot."""
        if self.clock.seconds() + 2 * PAUSE_S[1] >= until:
            outcome = "may still take effect" if is_sent else "was not made"
            raise NotReady(
                f"Other requests kept changing the bucket {name!r}, so this change {outcome}. Try "
                "again."
            )
        await deferLater(self.clock, self.rng.uniform(*PAUSE_S))  # type: ignore[arg-type]
