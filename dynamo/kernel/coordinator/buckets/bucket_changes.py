"""Creates, updates, looks up and deletes buckets.

The coordinator reads the metadata from a majority, derives the new state and sends it to all
members (`dynamo.kernel.coordinator.buckets.bucket_register`). States merge in any order
(`dynamo.kernel.model.bucket`), so late or duplicate messages are harmless. Concurrent requests are
serialised by `dynamo.kernel.coordinator.buckets.bucket_ballots`.
"""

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
    NotReady,
    OperationRefused,
    QuorumNotMet,
)
from dynamo.kernel.coordinator.buckets.bucket_ballots import BucketBallotRunner, DeriveState
from dynamo.kernel.coordinator.buckets.bucket_consensus import BucketConsensus
from dynamo.kernel.coordinator.buckets.bucket_register import RETRY_S, BucketRegister
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.migration_guard import require_writer
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.coordinator.requests import Attempt, never_disconnects, reject_replaced_retry
from dynamo.kernel.events import Notify, bucket_deleted, bucket_made, bucket_purged
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model import isolated_writes, retention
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
    PERMISSION_PREFIX,
    holder_of_permission,
)
from dynamo.kernel.model.hybrid_clock import StampClock, wall_ms_of
from dynamo.kernel.model.merging.merged_settings import Settings, write_settings
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.peer_messages import BucketClaim, BucketClaimReply, BucketForward
from dynamo.log import make_logger

log = make_logger()


@attrs.define(eq=False, repr=False)
class BucketCoordinator:
    """Executes client operations on buckets."""

    view: ClusterView
    table: BucketTable
    clock: IReactorTime
    stamps: StampClock
    defaults: Defaults
    limits: BucketLimits
    rng: Random
    notify: Notify
    grace_s: float = 0.0
    """Seconds for which a deleted bucket is retained."""
    consensus: BucketConsensus = attrs.field(init=False)
    register: BucketRegister = attrs.field(init=False)
    ballots: BucketBallotRunner = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.register = BucketRegister(self.view, self.table, self.clock, self.stamps)
        self.consensus = BucketConsensus(self.register, self.rng)
        self.ballots = BucketBallotRunner(
            self.view, self.register, self.clock, self.stamps, self.rng
        )

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        """Return the peer request handlers, for `LocalReplica.handlers`."""
        return {BucketClaim: self.ballots.grant, BucketForward: self.register.forward}

    async def find(self, name: str) -> Bucket:
        """Look up a bucket. Raises `NoSuchBucket` only if a majority agrees, else
        `QuorumNotMet`."""
        bucket = self.table.get(name)
        if not bucket.exists:
            bucket = await self.register.read_latest(name, self.make_deadline())
        elif self.view.check_stale():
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

    def require_not_deleted(self, bucket: Bucket) -> None:
        """Raise `NoSuchBucket` if the local table shows that this bucket has since been deleted."""
        if self.table.get(bucket.name).deleted_generations >= bucket.generation:
            raise NoSuchBucket(bucket.name)

    async def read_latest(self, name: str) -> Bucket:
        """Read a bucket's metadata from a majority, even if it is deleted. Raises
        `QuorumNotMet`."""
        return await self.register.read_latest(name, self.make_deadline())

    async def list_all(self) -> list[Bucket]:
        """Return the existing buckets in the local table, sorted by name."""
        if self.view.check_stale():
            await self.catch_up()
        names = {*(bucket.name for bucket in self.table.live.values()), *self.table.uncommitted}
        buckets = map(self.table.get, sorted(names))
        return [bucket for bucket in buckets if bucket.exists and not bucket.is_system_entry]

    async def catch_up(self) -> None:
        """Refresh stale metadata from the other members. Raise `NotReady` if that fails."""
        await self.view.catch_up()
        if not self.view.joined:
            raise NotReady(self.view.not_joined_reason())

    async def create_or_update(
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
        `QuorumNotMet`, and `ResultReplaced` for a retry whose bucket has since been deleted.
        """
        deadline = self.make_deadline()
        while True:
            bucket = await self.read_for_change(name, deadline, client_left)
            if (applied_stamp := earlier_stamp(bucket, attempt)) is not None:
                if not bucket.exists:
                    reject_replaced_retry(attempt)
                return await self._replay_response(bucket, applied_stamp, deadline)
            if bucket.exists:
                if not change:
                    raise BucketExists(name)
                with suppress(NoSuchBucket):
                    edit = edit or (lambda _: properties)
                    updated_bucket = await self._change_properties(
                        bucket, edit, attempt, deadline, client_left
                    )
                    return BucketClaimReply(self.view.name, updated_bucket, False)
                continue  # The bucket was deleted meanwhile.
            check_generation_limit(bucket)
            stamp = self._next_stamp(bucket)
            may_have_rivals = not bucket.is_system_entry or name.startswith(CONTESTED)
            intent = bucket.with_intent(stamp) if may_have_rivals else bucket
            # Use the hybrid clock, because the local wall clock may be behind.
            date_ms = wall_ms_of(stamp) if created_ms is None else created_ms
            new_state = record_attempt(intent.create(stamp, date_ms, properties), attempt, stamp)
            self.check_limits(bucket, new_state)
            claim = BucketClaim(name, new_state.generation, f"{self.view.name}/{stamp}")
            node = await self.ballots.claim(name, claim)
            if node is not None and (
                not may_have_rivals or await self._announce_intent(intent, deadline)
            ):
                # Members may now store this state. Trying another could create the bucket twice.
                created_bucket = await self._publish_creation(bucket, new_state, deadline)
                if created_bucket is None:
                    continue
                if not new_state.is_system_entry:
                    self.notify(bucket_made(name, self.view.name))
                return BucketClaimReply(node, created_bucket, True)
            # Another request was faster. Wait until it has made the bucket, or has failed.
            await deferLater(self.clock, RETRY_S)  # type: ignore[arg-type]

    async def change_properties(
        self,
        name: str,
        edit: Callable[[BucketProperties], BucketProperties],
        *,
        attempt: Attempt | None = None,
        client_left: Callable[[], bool] = never_disconnects,
    ) -> Bucket:
        """Update like `create_or_update`, but raise `NoSuchBucket` instead of creating."""
        deadline = self.make_deadline()
        bucket = await self.read_for_change(name, deadline, client_left)
        if (applied_stamp := earlier_stamp(bucket, attempt)) is not None:
            if not bucket.exists:
                reject_replaced_retry(attempt)
            return (await self._replay_response(bucket, applied_stamp, deadline)).bucket
        if not bucket.exists:
            raise NoSuchBucket(name)
        return await self._change_properties(bucket, edit, attempt, deadline, client_left)

    async def change_system_entry(self, name: str, edit: Callable[[bytes], bytes]) -> None:
        """Update a system entry's payload with `edit`, which may raise.

        Raises `NoSuchBucket` if the entry does not exist, and `QuorumNotMet`.
        """
        await self.change_properties(name, lambda old: BucketProperties(entry=edit(old.entry)))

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
        deadline = self.make_deadline()
        bucket = await self.read_for_change(name, deadline, client_left)
        if not bucket.exists:
            raise NoSuchBucket(name)
        if earlier_stamp(bucket, attempt) is not None:
            # The earlier attempt may have reached only some members.
            await self.register.publish(bucket, deadline)
            return bucket

        async def derive(state: Bucket, stamp: int) -> Bucket:
            texts = edit(state.properties)
            properties = state.properties.with_documents(stamp, texts)
            check_configuration_size(properties)
            # Only the documents get the new stamp, because the other properties have not changed.
            new_state = record_attempt(state.change(state.stamp, properties), attempt, stamp)
            if CLOSING not in texts:  # Deleting a bucket must work even at the limit.
                self.check_limits(state, new_state)
            return new_state

        return await self._change_by_ballot(bucket, derive, deadline, client_left)

    async def change_settings(
        self, name: str, edit: Callable[[BucketProperties], Settings]
    ) -> None:
        """Update properties and documents together. Raises `NoSuchBucket` and `QuorumNotMet`."""
        deadline = self.make_deadline()
        bucket = await self.read_for_change(name, deadline, never_disconnects)
        if not bucket.exists:
            raise NoSuchBucket(name)

        async def derive(state: Bucket, stamp: int) -> Bucket:
            edited = write_settings(state, edit(state.properties), stamp)
            await self._guard_change(state, edited.properties)
            return state.change(edited.stamp, edited.properties)

        await self._change_by_ballot(bucket, derive, deadline, never_disconnects)

    async def check_change(self, bucket: Bucket, properties: BucketProperties) -> Bucket:
        """Return the state that a creation or update would store, or raise as it would."""
        check_configuration_size(properties)
        if bucket.exists:
            await self._guard_change(bucket, properties)
            new_state = bucket.change(bucket.stamp, properties)
        else:
            check_generation_limit(bucket)
            new_state = bucket.create(bucket.stamp, self.stamps.wall_ms(), properties)
        self.check_limits(bucket, new_state)
        return new_state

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
        `QuorumNotMet`, and `ResultReplaced` for a retry whose bucket has since been recreated.
        """
        deadline = self.make_deadline()
        bucket = await self.read_for_change(name, deadline, client_left)
        if (applied_stamp := earlier_stamp(bucket, attempt)) is not None:
            if bucket.exists:
                reject_replaced_retry(attempt)
            return await self._replay_response(bucket, applied_stamp, deadline)
        if not bucket.exists:
            raise NoSuchBucket(name)
        require_writer(bucket, run_id="")
        require(bucket)
        stamp = self._next_stamp(bucket)
        deleted_state = record_attempt(
            self._make_deletion(bucket, stamp, 0 if purge else self.grace_s), attempt, stamp
        )
        if await self.register.publish(deleted_state, deadline) == deleted_state:
            await self._confirm_deletion(deleted_state, deadline)
        if not deleted_state.is_system_entry:
            self.notify(bucket_deleted(name, self.view.name))
            await self._purge_unretained(deleted_state, deadline)
        return BucketClaimReply(self.view.name, deleted_state, False)

    async def _confirm_deletion(self, deleted_state: Bucket, deadline: float) -> None:
        """Protect the deletion of a bucket or permission from an absent member's earlier undelete.

        A majority must have replied with nothing newer. docs/internals/kernel/undelete.md says why.
        """
        view = self.view
        names = (*view.layout.names(), *view.layout.list_fully_evicted())
        is_undoable = deleted_state.retained or deleted_state.name.startswith(PERMISSION_PREFIX)
        if is_undoable and not all(map(view.is_healthy, names)):
            with suppress(QuorumNotMet):  # The deletion has taken effect.
                await self.register.replicate(deleted_state.as_confirmed(), deadline)

    def _make_deletion(self, bucket: Bucket, stamp: int, grace_s: float) -> Bucket:
        if bucket.is_system_entry:
            return bucket.delete(stamp)
        # Even without a grace period, only consensus may free the data. A concurrent deletion may
        # have retained the bucket, and an undelete may follow that one.
        until_ms = self.stamps.wall_ms() + round(grace_s * 1000) if grace_s else 0
        return retention.delete(bucket, stamp, until_ms)

    async def _purge_unretained(self, deleted_state: Bucket, deadline: float) -> None:
        """Purge deleted buckets without a grace period or over the limit. `RetainedBucketPurger`
        retries."""
        victims = retention.over_per_name_limit(deleted_state) + [
            r for r in deleted_state.retained if not r.until_ms
        ]
        with suppress(QuorumNotMet, NotReady):
            if victims and any(
                retained.until_ms for retained in await self.purge(deleted_state, victims, deadline)
            ):
                reason = "too many deleted buckets have this name"
                self.notify(
                    bucket_purged(deleted_state.name, self.view.name, reason, is_forced=True)
                )

    async def purge(
        self, bucket: Bucket, victims: Sequence[RetainedBucket], deadline: float
    ) -> list[RetainedBucket]:
        """Purge these retained buckets by consensus. Return those that were not undeleted first."""
        derive = partial(retention.purge, generations={retained.generation for retained in victims})
        stored_buckets = (await self.consensus.decide(bucket, derive, deadline)).stored_buckets()
        return [retained for retained in victims if retained.bucket.bucket_id not in stored_buckets]

    async def _publish_creation(
        self, bucket: Bucket, new_state: Bucket, deadline: float
    ) -> Bucket | None:
        """Replicate and return a new bucket. Return None if a concurrent undelete won the name."""
        if not bucket.retained:
            await self.register.publish(new_state, deadline)
            return new_state

        def derive(state: Bucket) -> Bucket:
            return state if is_taken(state) else state.merge(new_state)

        def is_taken(state: Bucket) -> bool:
            return any(
                other_state.generation == new_state.generation and other_state.data_generation
                for other_state in (state, *state.stored_buckets().values())
            )

        decided_state = await self.consensus.decide(bucket, derive, deadline)
        return None if is_taken(decided_state) else new_state.with_vote(decided_state.vote)

    async def restore(self, name: str, is_needed: Callable[[Bucket], bool]) -> Bucket:
        """Recreate a deleted bucket if `is_needed(state)`, and return its current state.

        Raises `NotReady` while a client creates a bucket of that name, which gets the same id.
        """
        deadline = self.make_deadline()
        bucket = await self.register.read_latest(name, deadline)
        if bucket.exists or not is_needed(bucket):
            return bucket
        restored_bucket = isolated_writes.recreate(bucket)
        # All nodes derive the same state, so they share one claim.
        claim = BucketClaim(name, restored_bucket.generation, "recreation")
        if await self.ballots.claim(name, claim) is None:
            raise NotReady(f"Another request is creating the bucket {name!r}.")
        await self._copy_permissions(bucket.bucket_id, restored_bucket.bucket_id)
        if await self._publish_creation(bucket, restored_bucket, deadline) is None:
            return await self.register.read_latest(name, deadline)
        log.warn(
            "Bucket {name} was recreated. After its deletion, clients stored files in it through "
            "nodes that were partitioned from the majority.",
            name=repr(name),
        )
        self.notify(bucket_made(name, self.view.name))
        return restored_bucket

    async def _copy_permissions(self, old_id: bytes, new_id: bytes) -> None:
        """Copy permissions from the deleted bucket id `old_id` to the recreated one, `new_id`.

        A permission that already has an entry is skipped, because it may have been revoked.
        """
        table = self.table
        for permission in table.list_permissions(old_id):
            # Revoking a key does not remove its permissions in purged buckets.
            holder = await self.read_latest(holder_of_permission(permission.name))
            is_revoked = permission.stamp < (holder.stamp if holder.deleted else holder.since)
            entry = permission.name.replace(old_id.hex(), new_id.hex(), 1)
            if not is_revoked and not table.get(entry).generation:
                with suppress(BucketExists):
                    await self.create_or_update(entry, BucketProperties(entry=b""), change=False)

    def check_limits(self, bucket: Bucket, new_state: Bucket) -> None:
        self.limits.require_capacity(self.table.live, self.table.sizes, bucket, new_state)

    async def read_for_change(
        self, name: str, deadline: float, client_left: Callable[[], bool]
    ) -> Bucket:
        """Read a bucket's metadata, and raise `ClientLeft` if the client has disconnected.

        After a long process pause, an abandoned request must not change newer state.
        """
        bucket = await self.register.read_latest(name, deadline, queries_all=True)
        require_client(client_left)
        return bucket

    async def _replay_response(
        self, bucket: Bucket, applied_stamp: int, deadline: float
    ) -> BucketClaimReply:
        """Republish a change that was applied at `applied_stamp`, and repeat its response."""
        await self.register.publish(bucket, deadline)
        is_new = wall_ms_of(applied_stamp) == bucket.created_ms
        return BucketClaimReply(self.view.name, bucket, is_new)

    async def _change_properties(
        self,
        bucket: Bucket,
        edit: Callable[[BucketProperties], BucketProperties],
        attempt: Attempt | None,
        deadline: float,
        client_left: Callable[[], bool],
    ) -> Bucket:
        """Apply `edit` to a bucket's properties, preserving its owner and configuration documents.

        The state is published even if unchanged, in case an earlier request reached only some
        members.
        """

        async def derive(state: Bucket, stamp: int) -> Bucket:
            old_properties = state.properties
            new_properties = msgspec.structs.replace(
                edit(old_properties), owner=old_properties.owner, documents=old_properties.documents
            )
            await self._guard_change(state, new_properties)
            changed_state = state.change(
                state.stamp if new_properties == old_properties else stamp, new_properties
            )
            return record_attempt(changed_state, attempt, stamp)

        # The secret and the policy of a key share an entry. One change must not undo the other.
        if not bucket.is_system_entry or bucket.name.startswith(ACCESS_KEY_PREFIX):
            return await self._change_by_ballot(bucket, derive, deadline, client_left)
        # Other entries are replaced as a whole, so the later of two changes may simply win.
        new_state = await derive(bucket, self._next_stamp(bucket))
        await self.register.publish(new_state, deadline)
        return new_state

    async def _change_by_ballot(
        self, bucket: Bucket, derive: DeriveState, deadline: float, client_left: Callable[[], bool]
    ) -> Bucket:
        read = partial(self.read_for_change, bucket.name, deadline, client_left)
        return await self.ballots.change(bucket, derive, deadline, read)

    async def _guard_change(self, bucket: Bucket, properties: BucketProperties) -> None:
        await self._guard_replication_drop(bucket, properties)
        if bucket.properties.conflicts == "siblings" != properties.conflicts:
            await self._require_no_missed_writes()

    async def _require_no_missed_writes(self) -> None:
        """Raise `OperationRefused` unless siblings can be discarded safely.

        A tombstone among siblings has no timestamp. So under last-write-wins, a version that a
        replica should have deleted could outrank the file that was written afterwards.
        """
        await self.view.refresh()
        members = self.view.members()
        down_names = [m.name for m in members if not self.view.is_healthy(m.name)]
        if down_names:
            cause = f"{' and '.join(down_names)} cannot be reached"
        elif any(member.hints or member.refill is not None for member in members):
            cause = "a node has yet to receive writes that it missed"
        else:
            return
        raise OperationRefused(
            "missed_writes",
            f"The bucket cannot change to `latest` while {cause}, because files could be lost. "
            "Stop its writers, start or remove nodes that are down, and repeat the change when "
            "`dynamo wait` has returned.",
        )

    async def _guard_replication_drop(self, bucket: Bucket, properties: BucketProperties) -> None:
        """Raise `NotReady` if the replication factor would drop while a member recovers a lost
        disk.

        The replicas that it recovers from would be cleaned up.
        """
        old_n = bucket.properties.n or self.defaults.n
        new_n = properties.n or self.defaults.n
        if new_n >= old_n:
            return
        await self.view.refresh()
        recovering_names = [m.name for m in self.view.members() if m.refill is not None]
        if recovering_names:
            raise NotReady(
                f"{' and '.join(recovering_names)} must first recover lost data and may need all "
                "replicas. Lower the replication factor afterwards. `dynamo status` shows the "
                "progress."
            )

    async def _announce_intent(self, intent: Bucket, deadline: float) -> bool:
        """Record a creation intent on a majority. Return False if the bucket was created
        meanwhile."""
        return (await self.register.replicate(intent, deadline)).generation == intent.generation

    def _next_stamp(self, bucket: Bucket) -> int:
        return self.stamps.tick(after=bucket.last_stamp)

    def make_deadline(self) -> float:
        return self.clock.seconds() + self.defaults.timeout


def check_generation_limit(bucket: Bucket) -> None:
    """Raise `BadRequest` if the bucket name has been created `GENERATIONS_MAX` times."""
    if bucket.generation == GENERATIONS_MAX:
        raise BadRequest(
            "bucket_name_used_up",
            f"This name is used up, because {describe_name(bucket.name)} was created "
            f"{GENERATIONS_MAX} times. Use another name.",
        )


def earlier_stamp(bucket: Bucket, attempt: Attempt | None) -> int | None:
    """Return the timestamp at which this idempotent request was already applied, or None."""
    return None if attempt is None else dict(bucket.changes).get(attempt.write)


def record_attempt(bucket: Bucket, attempt: Attempt | None, stamp: int) -> Bucket:
    return bucket if attempt is None else bucket.with_idempotency_key(attempt.write, stamp)
