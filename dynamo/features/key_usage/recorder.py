"""Keeps this member's record of the access keys in use.

Requests change only memory, so a record may lack uses. Each such *gap* restarts its proof
(`KeyUseRecord.since_ms`), and keeps its hours. There is a gap when:

- the process before this one did not store the record as it stopped. It was killed, could not
  write, or kept no record;
- the store is new, copied, rebuilt or rolled back;
- the member was down for over an hour, which could hide a rollback that no peer has seen;
- a member leaves, and takes its record along;
- the clock jumps;
- a key arrives from a backup, which does not say when it was used.
"""

from contextlib import suppress

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall

from dynamo.api.model import Liveness
from dynamo.errors import Corrupt, DynamoError
from dynamo.features.key_usage.messages import KeyUseRead, KeyUseReply
from dynamo.features.key_usage.rules import CLOCK_TOLERANCE_MS, HOUR_MS, NO_HOUR, KeyUseRecord
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import ACCESS_KEY_PREFIX
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records.actor_epochs import epoch_number
from dynamo.kernel.storage.row_codec import Codec
from dynamo.log import make_logger
from dynamo.ops.cluster.roster import list_all_members

KEY_USES_ROW = b"key uses"
"""The `meta` key for `StoredKeyUses`."""

SAVE_DELAY_S = 5.0
"""Seconds from a key's first use in an hour to the write, which other keys can share."""

DOWNTIME_MS_MAX = HOUR_MS

log = make_logger()


class StoredKeyUses(msgspec.Struct, frozen=True, array_like=True):
    record: KeyUseRecord
    store_epoch: str = ""
    saved_ms: int = 0

    final_state: tuple[int, int] | None = None
    """The incarnation and the actor epoch, if the process was stopping. Every process raises the
    former when it starts, and changes the latter in a copied or rebuilt store."""


STORED_KEY_USES = Codec(StoredKeyUses)


class KeyUseListener:
    """Is told of each key that a client has proven to hold. This base class keeps no record."""

    def record_use(self, key_id: str | None, now: float) -> None:
        """Record that a key was authenticated at Unix time `now`. None stands for the admin."""


class KeyUseRecorder(KeyUseListener):
    """Records nothing unless `requires_keys`, because an open node checks no credentials."""

    def __init__(self, kernel: Kernel, *, requires_keys: bool) -> None:
        self._requires_keys = requires_keys
        self._storage = kernel.storage
        self._view = kernel.cluster.view
        self._wall_clock = kernel.cluster.agreed_clock
        self._reactor = kernel.env.reactor
        self._key_ids: set[str] = set()
        self._pending_save: IDelayedCall | None = None
        self._record = KeyUseRecord()
        kernel.replica.local.handlers[KeyUseRead] = self.handle_read
        if requires_keys:
            self._resume()
            self._view.watch_ring(self._observe_layout)
            self._view.watch_members(self._observe_member)
            kernel.shutdown_hooks.append(self._close)

    def record_use(self, key_id: str | None, now: float) -> None:
        hour = int(now // 3600)
        if key_id is None or self._record.hours.get(key_id) == hour or not self._requires_keys:
            return
        self._detect_gaps()
        self._record.hours[key_id] = hour
        if self._pending_save is None:
            self._pending_save = self._reactor.callLater(SAVE_DELAY_S, self._save_changes)

    def handle_read(self, request: KeyUseRead) -> Deferred[KeyUseReply]:
        doubt = "does not require keys, so it records no use"
        if self._requires_keys:
            self._detect_gaps()
            # Until it has joined, the member may yet learn that its store was rolled back.
            doubt = "" if self._view.joined else "is not ready"
        return succeed(KeyUseReply(self._record, self._wall_clock.wall_ms(), doubt))

    def _resume(self) -> None:
        """Continue the stored record, after a gap unless it is known to be complete."""
        stored_uses = StoredKeyUses(self._record)
        with suppress(Corrupt):  # Also raised if there is none.
            row = read_optional_fact(self._storage.records.engine.view(), KEY_USES_ROW)
            stored_uses = STORED_KEY_USES.decode(row)
        self._record = stored_uses.record
        self._store_epoch = self._storage.node_state.store_epoch
        self._clock_offset_ms = self._read_clock_offset_ms()
        self._layout_order = self._view.layout.order
        self._storage.buckets.watch_entries(self._observe_entry)
        downtime_ms = self._wall_clock.wall_ms() - stored_uses.saved_ms
        if not (
            stored_uses.final_state == self._read_state()
            and stored_uses.store_epoch == self._store_epoch
            and -CLOCK_TOLERANCE_MS <= downtime_ms <= DOWNTIME_MS_MAX
        ):
            self._record_gap()

    def _detect_gaps(self) -> None:
        """Record a gap if a member has left, the store has lost rows or the clock has jumped."""
        members = list_all_members(self._view)
        store_epoch = self._storage.node_state.store_epoch
        clock_offset_ms = self._read_clock_offset_ms()
        if (
            not set(members).issuperset(self._record.members)
            or store_epoch != self._store_epoch
            or abs(clock_offset_ms - self._clock_offset_ms) > CLOCK_TOLERANCE_MS
        ):
            self._record_gap()
        self._record.members = members
        self._store_epoch = store_epoch
        self._clock_offset_ms = clock_offset_ms

    def _record_gap(self) -> None:
        record = self._record
        record.since_ms = self._wall_clock.wall_ms()
        # Marking the keys rules out "never" without comparing the clocks of two members.
        record.hours = {
            key_id: min(record.hours.get(key_id, NO_HOUR), record.since_ms // HOUR_MS)
            for key_id in sorted(self._key_ids)
        }

    def _observe_entry(self, entry: Bucket) -> None:
        if not entry.name.startswith(ACCESS_KEY_PREFIX):
            return
        key_id = entry.name.removeprefix(ACCESS_KEY_PREFIX)
        if not entry.exists:
            self._key_ids.discard(key_id)
            self._record.hours.pop(key_id, None)
            return
        self._key_ids.add(key_id)
        if key_id in self._record.hours:
            return
        now_ms = self._wall_clock.wall_ms()
        if entry.properties.documents:  # A restore attaches the key's origin.
            self._record.hours[key_id] = NO_HOUR
            self._record.since_ms = now_ms
        elif entry.created_ms > now_ms + CLOCK_TOLERANCE_MS:  # It may be older than the record.
            self._record.hours[key_id] = NO_HOUR

    def _observe_layout(self) -> None:
        if self._layout_order != self._view.layout.order:
            self._layout_order = self._view.layout.order
            self._detect_gaps()

    def _observe_member(self, name: str, liveness: Liveness) -> None:
        """Track the members outside the ring, which serve clients too."""
        is_known = name in self._record.members
        if liveness in ("alive", "suspect"):
            if not is_known:
                self._record.members.append(name)
        elif is_known and not self._view.layout.may_hold_data(name):
            self._detect_gaps()

    def _read_clock_offset_ms(self) -> float:
        return (self._wall_clock() - self._reactor.seconds()) * 1000

    def _read_state(self) -> tuple[int, int]:
        store_view = self._storage.records.engine.view()
        return self._storage.node_state.incarnation, epoch_number(store_view)

    def _save_changes(self) -> None:
        self._pending_save = None
        Deferred.fromCoroutine(self._save(is_final=False))

    async def _close(self) -> None:
        if self._pending_save is not None:
            self._pending_save.cancel()
        self._detect_gaps()
        await self._save(is_final=True)

    async def _save(self, *, is_final: bool) -> None:
        """Store the record. After a failure it is still complete in memory."""
        try:
            final_state = self._read_state() if is_final else None
            row = STORED_KEY_USES.encode(
                StoredKeyUses(
                    self._record, self._store_epoch, self._wall_clock.wall_ms(), final_state
                )
            )
            await self._storage.committer.submit(lambda txn: write_fact(txn, KEY_USES_ROW, row))
        except DynamoError as error:  # The self-check reports a disk that cannot be written.
            log.debug("The last uses of access keys were not stored: {why}", why=str(error))
