"""Reserves dots (actor and counter) for writes coordinated by nodes that do not own the key.

The rules are in `dynamo.kernel.model.reservations`. Reservations are held only in memory, so they
need no disk write. A process persists a marker before its first reservation. After a crash, the
marker makes the next process start a new actor epoch, so that no lost dot is reused.
"""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, succeed

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.model.dates import latest_dating
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, join_contexts
from dynamo.kernel.model.reservations import OPEN_MAX, Reservations
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.peer_messages import ReserveReply
from dynamo.log import make_logger

log = make_logger()


class UnissuedDot(NotReady):
    """A causal context or record contains a dot of this node that the node never issued."""


@attrs.define(eq=False, repr=False)
class DotReserver:
    """The dots that one node has reserved for other nodes' writes."""

    records: RecordStore

    actor: Callable[[], str]
    """Returns this node's own actor name."""

    reservations: Reservations = attrs.field(factory=Reservations)

    _has_marker: bool = False
    """True once the marker that forces a new actor epoch after a crash is on disk."""

    _keeps_marker: bool = False

    _renew_waiters: list[Deferred[Any]] = attrs.field(factory=list)
    """Callers of `renew_epoch` that wait for the new actor epoch."""

    _max_reserved: int = 0
    """The highest counter that this process has reserved."""

    def persist_crash_marker(self) -> Deferred[Any]:
        """Persist the marker that forces a new actor epoch after a crash. Must precede
        `reserve`."""
        if self._has_marker:
            return succeed(None)

        def job(txn: Transaction, _: object) -> None:
            self.records.leave_retired_epoch(txn)
            write_fact(txn, actor_epochs.RESERVATION_MARKER, b"")

        return self.records.submit(job, frees_space=True).addCallback(self._on_marker_stored)

    def retain_marker(self) -> bool:
        """If the reservation marker is on disk, retain it even at shutdown, and return True."""
        self._keeps_marker = self._has_marker
        return self._has_marker

    def reserve(
        self,
        record_id: RecordId,
        write_id: bytes,
        context: Context | None,
        *,
        peer_record: Record | None = None,
        latest: bool = False,
    ) -> ReserveReply:
        """Reserve a dot for a write. An empty `write_id` means a delete, which needs no dot.

        `context` is the client's causal context, or None to supersede all local versions.
        `peer_record` is the other owners' record, if this node has lost its own. Call only after
        `persist_crash_marker` has fired.

        Raise `NoSuchBucket`, `Corrupt` or `Overloaded`. On `UnissuedDot`, the caller must await
        `renew_epoch` and retry.
        """
        bucket_id, _ = record_id
        self.records.buckets.require_not_deleted(bucket_id)
        local_record, is_lost = self.records.read_before_overwrite(*record_id, with_body=False)
        view = self.records.engine.view()
        min_counter, stamp = actor_epochs.read_dot_floor(view, self.actor())
        known_record = local_record.merge(peer_record or EMPTY, latest=latest)
        write_context = context
        if write_context is None:
            write_context = join_contexts(
                known_record.context, self.reservations.claims(record_id, write_id)
            )
        stamp = max([stamp, *(version.stamp for version in known_record.versions)])
        survivors = known_record.without(write_context, latest=latest)
        prior_version = known_record.version_of(write_id)
        if prior_version is not None or survivors.versions:
            # Reread with bodies, since the reply will contain versions.
            known_record = self.records.read_before_overwrite(*record_id)[0].merge(
                peer_record or EMPTY, latest=latest
            )
            if prior_version is not None and write_id:
                # A late or duplicate request must not supersede anything further.
                return ReserveReply(prior_version.actor, prior_version.counter, stamp, known_record)
            survivors = known_record.without(write_context, latest=latest)
        if write_id in known_record.replaced:
            # `survivors` lists only the most recently superseded writes, and may omit this one.
            return ReserveReply(
                "", 0, stamp, Record(replaced={write_id: known_record.replaced[write_id]})
            )
        if not write_id and not is_lost:
            return ReserveReply("", 0, stamp, survivors)
        dot = self._reserve_dot(view, record_id, write_id, local_record, context, min_counter)
        if not write_id:
            # Owners replace a lost record only with one that has causal history.
            return ReserveReply("", 0, stamp, survivors.merge(Record(dict([dot]))))
        return ReserveReply(*dot, stamp, survivors, dating=latest_dating(known_record.versions))

    def _reserve_dot(
        self,
        view: View,
        record_id: RecordId,
        write_id: bytes,
        local_record: Record,
        context: Context | None,
        min_counter: int,
    ) -> tuple[str, int]:
        actor = self.actor()
        self._require_issued(
            view, actor, min_counter, join_contexts(local_record.context, context or {})
        )
        if len(self.reservations) > OPEN_MAX // 2:
            self.renew_epoch()
        dot = self.reservations.reserve(
            record_id,
            write_id,
            local_record,
            context,
            actor_epoch=actor_epochs.actor_epoch_of(view, actor),
            min_counter=min_counter,
        )
        self._raise_issued_watermark(view, dot[1])
        return dot

    def _require_issued(self, view: View, actor: str, min_counter: int, context: Context) -> None:
        """Raise `UnissuedDot` if a context contains a dot that this node never issued."""
        max_counter = max(
            min_counter, actor_epochs.highest_counter(view, actor, context) if context else 0
        )
        if max_counter > self._max_reserved and max_counter > actor_epochs.issued_counter_bound(
            view
        ):
            raise UnissuedDot(
                f"A request or record names version {max_counter} of {actor}, which never existed."
            )

    def release_used_reservations(self, record_id: RecordId, local_record: Record) -> None:
        """Release a key's reservations that its `local_record` already contains."""
        if self.reservations:
            self.reservations.release_arrived(record_id, local_record)

    def close(self) -> Deferred[Any]:
        """Clear the crash marker if no reservation is pending, so a restart keeps the actor
        epoch."""
        if not self._has_marker or self._keeps_marker or self.reservations:
            return succeed(None)
        self._has_marker = False
        return self.records.submit(
            lambda txn, _: txn.delete("meta", actor_epochs.RESERVATION_MARKER), frees_space=True
        )

    def _raise_issued_watermark(self, view: View, counter: int) -> None:
        """Record `counter` in the high-water mark of issued dots."""
        self._max_reserved = max(self._max_reserved, counter)
        if counter > actor_epochs.issued_counter_bound(view):
            commit = self.records.submit(
                lambda txn, _: actor_epochs.raise_issued_bound(txn, counter), frees_space=True
            )
            commit.addErrback(
                lambda failure: log.error(
                    "Could not persist a reserved vector clock counter. If necessary, this node "
                    "starts a new actor epoch after its next restart: {why}",
                    why=failure.value,
                )
            )

    def _on_marker_stored(self, _: object) -> None:
        self._has_marker = True

    def renew_epoch(self) -> Deferred[Any]:
        """Start a new actor epoch and forget unused dots. The Deferred also fires if this fails."""
        waiter: Deferred[Any] = Deferred()
        self._renew_waiters.append(waiter)
        if len(self._renew_waiters) == 1:
            Deferred.fromCoroutine(self._renew_epoch())
        return waiter

    async def _renew_epoch(self) -> None:
        records = self.records
        try:
            await records.submit(
                lambda txn, _: actor_epochs.advance_actor_epoch(txn), frees_space=True
            )
            actor_epoch = actor_epochs.actor_epoch_of(records.engine.view(), self.actor())
            self.reservations.drop_past_epochs(current_epoch=actor_epoch)
        except DynamoError as error:
            log.error(
                "Could not start a new vector clock actor epoch; will retry when needed: {why}",
                why=error,
            )
        finally:
            waiters, self._renew_waiters = self._renew_waiters, []
            for waiter in waiters:
                waiter.callback(None)
