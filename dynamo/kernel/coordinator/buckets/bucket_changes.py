"""Creates, updates, looks up and deletes buckets.

The coordinator reads the metadata from a majority, derives the new state and sends it to all
members (`dynamo.kernel.coordinator.buckets.bucket_register`). States merge in any order
(`dynamo.kernel.model.bucket`), so late or duplicate messages are harmless. Concurrent requests are
serialised by `dynamo.kernel.coordinator.buckets.bucket_ballots`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import Random

import attrs
import msgspec
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import (
    BadRequest,
    BucketExists,
    NoSuchBucket,
    NotOffered,
    NotReady,
    QuorumNotMet,
)
from dynamo.kernel.coordinator.buckets.bucket_ballots import BucketBallots, Derive
from dynamo.kernel.coordinator.buckets.bucket_consensus import BucketConsensus
from dynamo.kernel.coordinator.buckets.bucket_register import RETRY_S, BucketRegister
from dynamo.kernel.coordinator.client_disconnects import never_disconnects, require_client
from dynamo.kernel.coordinator.older_members import OlderMembers
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.coordinator.requests import Attempt, report_replaced
from dynamo.kernel.events import Tell, bucket_deleted, bucket_made, bucket_purged, discard_notice
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import (
    CLOSING,
    GENERATIONS_MAX,
    Bucket,
    BucketProperties,
    RetainedBucket,
    describe_name,
)
from dynamo.kernel.model.bucket_limits import BucketLimits, check_configuration_size
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    CONTESTED,
    holder_of_permission,
)
from dynamo.kernel.model.hybrid_clock import StampClock, wall_ms_of
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.peer_messages import BucketClaim, BucketClaimReply, BucketForward
from dynamo.kernel.wire.protocol import RETAINED_BUCKETS
from dynamo.log import make_logger

log = make_logger()


@attrs.define(eq=False)
class BucketCoordinator:
    """Executes client operations on buckets."""

    view: ClusterView
    table: BucketTable
    clock: IReactorTime
    stamps: StampClock
    defaults: Defaults
    limits: BucketLimits
    rng: Random
    tell: Tell = discard_notice
    older: OlderMembers | None = None
    grace_s: float = 0.0
    """Seconds for which a deleted bucket is retained."""
    consensus: BucketConsensus = attrs.field(init=False)
    register: BucketRegister = attrs.field(init=False)
    ballots: BucketBallots = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.register = BucketRegister(
            self.view,
            self.table,
            self.clock,
            self.stamps,
            self.older,
        )
        self.consensus = BucketConsensus(self.register, self.rng)
        self.ballots = BucketBallots(self.view, self.register, self.clock, self.stamps, self.rng)

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        """Return the peer request handlers, for `LocalReplica.handlers`."""
        return {BucketClaim: self.ballots.grant, BucketForward: self.register.pass_on}

    async def find(self, name: str) -> Bucket:
        """Look up a bucket. Raises `NoSuchBucket` only if a majority agrees, else
        `QuorumNotMet`."""
        bucket = self.table.get(name)
        if not bucket.exists:
            bucket = await self.register.latest(name, self._deadline())
        elif self.view.may_be_stale():
            # The bucket may have been deleted and recreated. Without a majority, use the local
            # state, as any partitioned node does.
            try:
                bucket = await self.register.revalidate(name)
            except QuorumNotMet:
                await self.catch_up()
                bucket = self.table.get(name)
                if not bucket.exists:
                    raise
        if not bucket.exists:
            raise NoSuchBucket(name)
        return bucket

    def require_kept(self, bucket: Bucket) -> None:
        """Raise `NoSuchBucket` if the local table shows that this bucket has since been deleted."""
        if self.table.get(bucket.name).deleted_generations >= bucket.generation:
            raise NoSuchBucket(bucket.name)

    def require_version(self, version: int, needs: str) -> None:
        """Raise `NotOffered` unless all members support protocol `version`.

        `needs` begins the error message, as in "Mirrors need release 0.3".
        """
        if older := self.view.protocol.members_before(version):
            hosts = ", ".join(hosts_of(older))
            raise NotOffered(f"{needs} or later on all nodes. Upgrade {hosts}.")

    async def latest(self, name: str) -> Bucket:
        """Read a bucket's metadata from a majority, even if it is deleted. Raises
        `QuorumNotMet`."""
        return await self.register.latest(name, self._deadline())

    async def list_all(self) -> list[Bucket]:
        """Return the existing buckets in the local table, sorted by name."""
        if self.view.may_be_stale():
            await self.catch_up()
        names = {*(bucket.name for bucket in self.table.live.values()), *self.table.unstored}
        known = map(self.table.get, sorted(names))
        return [bucket for bucket in known if bucket.exists and not bucket.is_entry]

    async def catch_up(self) -> None:
        """Refresh stale metadata from the other members. Raise `NotReady` if that fails."""
        await self.view.catch_up()
        if not self.view.joined:
            raise NotReady(self.view.why_not_joined())

    async def make(
        self,
        name: str,
        properties: BucketProperties,
        *,
        change: bool,
        edit: Callable[[BucketProperties], BucketProperties] | None = None,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
        created_ms: int | None = None,
    ) -> BucketClaimReply:
        """Create a bucket or, with `change`, update an existing one.

        An update applies `edit`, which may raise, or else sets `properties`. `created_ms` backdates
        a new bucket. Raises `BucketExists`, `ClientLeft`, `TooManyBuckets`, `SettingsFull`,
        `QuorumNotMet`, and `Replaced` for a retry whose bucket has since been deleted.
        """
        until = self._deadline()
        while True:
            known = await self._latest(name, until, client_left)
            if (done := earlier_stamp(known, attempt)) is not None:
                if not known.exists:
                    report_replaced(attempt)
                return await self._replay_response(known, done, until)
            if known.exists:
                if not change:
                    raise BucketExists(name)
                with suppress(NoSuchBucket):
                    edit = edit or (lambda _: properties)
                    changed = await self._change(known, edit, attempt, until, client_left)
                    return BucketClaimReply(self.view.name, changed, False)
                continue  # The bucket was deleted meanwhile.
            require_generation(known)
            stamp = self._stamp(known)
            may_have_rivals = not known.is_entry or name.startswith(CONTESTED)
            intent = known.intend(stamp) if may_have_rivals else known
            # Use the hybrid clock, because the local wall clock may be behind.
            date_ms = wall_ms_of(stamp) if created_ms is None else created_ms
            wanted = _remember(intent.create(stamp, date_ms, properties), attempt, stamp)
            self._check_limits(known, wanted)
            claim = BucketClaim(name, wanted.generation, f"{self.view.name}/{stamp}")
            node = await self.ballots.claim(name, claim)
            if node is not None and (not may_have_rivals or await self._announce(intent, until)):
                # Some members may now store this state. A retry with another state could create the
                # bucket twice, so this request tries no other.
                if (made := await self._publish_creation(known, wanted, until)) is None:
                    continue
                if not wanted.is_entry:
                    self.tell(bucket_made(name, self.view.name))
                return BucketClaimReply(node, made, True)
            # Another request was faster. Wait until it has made the bucket, or has failed.
            await deferLater(self.clock, RETRY_S)  # type: ignore[arg-type]

    async def change_entry(self, name: str, edit: Callable[[bytes], bytes]) -> None:
        """Update a system entry's payload with `edit`, which may raise.

        Raises `NoSuchBucket` if the entry does not exist, and `QuorumNotMet`.
        """
        until = self._deadline()
        known = await self._latest(name, until, never_disconnects)
        if not known.exists:
            raise NoSuchBucket(name)
        await self._change(
            known,
            lambda old: BucketProperties(entry=edit(old.entry)),
            None,
            until,
            never_disconnects,
        )

    async def change_documents(
        self,
        name: str,
        edit: Callable[[BucketProperties], Mapping[str, str]],
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> Bucket:
        """Update a bucket's configuration documents. A retry with the same `attempt` has no effect.

        `edit` maps the current properties to new texts by name ("" deletes), and may raise. Also
        raises `NoSuchBucket`, `TooLarge`, `SettingsFull`, `QuorumNotMet` and `ClientLeft`.
        """
        until = self._deadline()
        known = await self._latest(name, until, client_left)
        if not known.exists:
            raise NoSuchBucket(name)
        if earlier_stamp(known, attempt) is not None:
            # The earlier attempt may have reached only some members.
            await self.register.publish(known, until)
            return known

        async def derive(state: Bucket, stamp: int) -> Bucket:
            texts = edit(state.properties)
            properties = state.properties.with_documents(stamp, texts)
            check_configuration_size(properties)
            # Only the documents get the new stamp. So a node of an earlier release, which has no
            # ballot, can change other properties at the same time.
            changed = _remember(state.change(state.stamp, properties), attempt, stamp)
            if CLOSING not in texts:  # Deleting a bucket must work even at the limit.
                self._check_limits(state, changed)
            return changed

        return await self._change_by_ballot(known, derive, until, client_left)

    async def delete(
        self,
        name: str,
        *,
        require: Callable[[Bucket], None] = lambda bucket: None,
        purge: bool = False,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> BucketClaimReply:
        """Delete a bucket's current generation. Its data is retained unless `purge` is set.

        `require` checks the current state and may raise. Also raises `ClientLeft`, `NoSuchBucket`,
        `QuorumNotMet`, and `Replaced` for a retry whose bucket has since been recreated.
        """
        until = self._deadline()
        known = await self._latest(name, until, client_left)
        if (done := earlier_stamp(known, attempt)) is not None:
            if known.exists:
                report_replaced(attempt)
            return await self._replay_response(known, done, until)
        if not known.exists:
            raise NoSuchBucket(name)
        require(known)
        stamp = self._stamp(known)
        gone = _remember(self._deletion(known, stamp, 0 if purge else self.grace_s), attempt, stamp)
        await self.register.publish(gone, until)
        if not gone.is_entry:
            self.tell(bucket_deleted(name, self.view.name))
            await self._purge_unwanted(gone, until)
        return BucketClaimReply(self.view.name, gone, False)

    def can_retain(self) -> bool:
        """Return True if all members support retaining deleted buckets for undelete."""
        return bool(self.table.retaining) or self.view.protocol.all_support(RETAINED_BUCKETS)

    def _deletion(self, known: Bucket, stamp: int, grace_s: float) -> Bucket:
        if known.is_entry or not self.can_retain():
            return known.delete(stamp)
        # Even without a grace period, only consensus may free the data. A concurrent deletion may
        # have retained the bucket, and an undelete may follow that one.
        until_ms = self.stamps.wall_ms() + round(grace_s * 1000) if grace_s else 0
        return retention.delete(known, stamp, until_ms)

    async def _purge_unwanted(self, gone: Bucket, until: float) -> None:
        """Purge deleted buckets without a grace period or over the limit. `BucketExpiry`
        retries."""
        chosen = retention.excess_of_name(gone) + [r for r in gone.retained if not r.until_ms]
        with suppress(QuorumNotMet, NotReady):
            if chosen and any(each.until_ms for each in await self.purge(gone, chosen, until)):
                why = "too many deleted buckets have this name"
                self.tell(bucket_purged(gone.name, self.view.name, why, is_forced=True))

    async def purge(
        self, known: Bucket, chosen: Sequence[RetainedBucket], until: float
    ) -> list[RetainedBucket]:
        """Purge these retained buckets by consensus. Return those that were not undeleted first."""
        derive = partial(retention.purge, generations={each.generation for each in chosen})
        stored = (await self.consensus.decide(known, derive, until)).stored_buckets()
        return [each for each in chosen if each.bucket.bucket_id not in stored]

    async def _publish_creation(self, known: Bucket, wanted: Bucket, until: float) -> Bucket | None:
        """Replicate and return a new bucket. Return None if a concurrent undelete won the name."""
        if not known.retained:
            await self.register.publish(wanted, until)
            return wanted

        def derive(state: Bucket) -> Bucket:
            return state if is_taken(state) else state.merge(wanted)

        def is_taken(state: Bucket) -> bool:
            return any(
                each.generation == wanted.generation and each.data_generation
                for each in (state, *state.stored_buckets().values())
            )

        decided = await self.consensus.decide(known, derive, until)
        return None if is_taken(decided) else wanted.with_vote(decided.vote)

    async def restore(self, name: str, is_needed: Callable[[Bucket], bool]) -> Bucket:
        """Recreate a deleted bucket if `is_needed(state)`, and return its current state."""
        until = self._deadline()
        known = await self.register.latest(name, until)
        if known.exists or not is_needed(known):
            return known
        restored = known.restore()
        await self._copy_permissions(known.bucket_id, restored.bucket_id)
        if await self._publish_creation(known, restored, until) is None:
            return await self.register.latest(name, until)
        log.warn(
            "Bucket {name} was recreated. After its deletion, clients stored files in it through "
            "nodes that were partitioned from the majority.",
            name=repr(name),
        )
        self.tell(bucket_made(name, self.view.name))
        return restored

    async def _copy_permissions(self, gone: bytes, restored: bytes) -> None:
        """Copy permissions from the deleted bucket id `gone` to the recreated one, `restored`.

        A permission that already has an entry is skipped, because it may have been revoked.
        """
        table = self.table
        for permission in table.list_permissions(gone):
            # Revoking a key does not remove its permissions in purged buckets.
            holder = await self.latest(holder_of_permission(permission.name))
            is_revoked = permission.stamp < (holder.stamp if holder.deleted else holder.since)
            entry = permission.name.replace(gone.hex(), restored.hex(), 1)
            if not is_revoked and not table.get(entry).generation:
                with suppress(BucketExists):
                    await self.make(entry, BucketProperties(entry=b""), change=False)

    def _check_limits(self, known: Bucket, wanted: Bucket) -> None:
        self.limits.require_capacity(self.table.live, self.table.sizes, known, wanted)

    async def _latest(self, name: str, until: float, client_left: Callable[[], bool]) -> Bucket:
        """Read a bucket's metadata, and raise `ClientLeft` if the client has disconnected.

        After a long process pause, an abandoned request must not change newer state.
        """
        known = await self.register.latest(name, until, queries_all=True)
        require_client(client_left)
        return known

    async def _replay_response(self, known: Bucket, done: int, until: float) -> BucketClaimReply:
        """Republish a change that was applied at timestamp `done`, and repeat its response."""
        await self.register.publish(known, until)
        is_new = wall_ms_of(done) == known.created_ms
        return BucketClaimReply(self.view.name, known, is_new)

    async def _change(
        self,
        known: Bucket,
        edit: Callable[[BucketProperties], BucketProperties],
        attempt: Attempt | None,
        until: float,
        client_left: Callable[[], bool],
    ) -> Bucket:
        """Apply `edit` to a bucket's properties, preserving its owner and configuration documents.

        The state is published even if unchanged, in case an earlier request reached only some
        members.
        """

        async def derive(state: Bucket, stamp: int) -> Bucket:
            before = state.properties
            wanted = msgspec.structs.replace(
                edit(before), owner=before.owner, documents=before.documents
            )
            await self._require_copies(state, wanted)
            changed = state.change(state.stamp if wanted == before else stamp, wanted)
            return _remember(changed, attempt, stamp)

        # The secret and the policy of a key share an entry. One change must not undo the other.
        if not known.is_entry or known.name.startswith(ACCESS_KEY_PREFIX):
            return await self._change_by_ballot(known, derive, until, client_left)
        # Other entries are replaced as a whole, so the later of two changes may simply win.
        wanted = await derive(known, self._stamp(known))
        await self.register.publish(wanted, until)
        return wanted

    async def _change_by_ballot(
        self, known: Bucket, derive: Derive, until: float, client_left: Callable[[], bool]
    ) -> Bucket:
        read = partial(self._latest, known.name, until, client_left)
        return await self.ballots.change(known, derive, until, read)

    async def _require_copies(self, known: Bucket, properties: BucketProperties) -> None:
        """Raise `NotReady` if the replication factor would drop while a member recovers a lost
        disk.

        The replicas that it recovers from would be cleaned up.
        """
        before = known.properties.n or self.defaults.n
        after = properties.n or self.defaults.n
        if after >= before:
            return
        await self.view.refresh()
        recovering = [m.name for m in self.view.members() if m.refill is not None]
        if recovering:
            raise NotReady(
                f"{' and '.join(recovering)} must first recover lost data and may need all "
                "replicas. Lower the replication factor afterwards. `dynamo status` shows the "
                "progress."
            )

    async def _announce(self, intent: Bucket, until: float) -> bool:
        """Record a creation intent on a majority. Return False if the bucket was created
        meanwhile."""
        return (await self.register.spread(intent, until)).generation == intent.generation

    def _stamp(self, known: Bucket) -> int:
        return self.stamps.tick(after=known.last_stamp)

    def _deadline(self) -> float:
        return self.clock.seconds() + self.defaults.timeout


def require_generation(known: Bucket) -> None:
    """Raise `BadRequest` if the bucket name has been created `GENERATIONS_MAX` times."""
    if known.generation == GENERATIONS_MAX:
        raise BadRequest(
            "bucket_name_used_up",
            f"This name is used up, because {describe_name(known.name)} was created "
            f"{GENERATIONS_MAX} times. Use another name.",
        )


def earlier_stamp(known: Bucket, attempt: Attempt | None) -> int | None:
    """Return the timestamp at which this idempotent request was already applied, or None."""
    return None if attempt is None else dict(known.changes).get(attempt.write)


def _remember(wanted: Bucket, attempt: Attempt | None, stamp: int) -> Bucket:
    return wanted if attempt is None else wanted.with_change(attempt.write, stamp)
