"""State transitions of other members: alive, suspect, dead and left (SWIM §4.2).

A record replaces the local one only if its `MemberRecord.order` is higher. Gossip adds unknown
members only if they are alive; a full state exchange also adds suspect, dead and stopped ones. If
an exchange reports a running member as dead, it only becomes suspect, so that it can refute.

A member is declared dead when its suspicion times out, or as soon as a different node responds at
its address.
"""

from collections.abc import Callable

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import Event
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Role, Update
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.gossip.swim.suspicion import Suspicion, start_suspicion

MEMBERS_MAX = 10_000
"""Maximum size of the member table. Further members are ignored."""


@attrs.define(eq=False, repr=False)
class LivenessRules:
    """Applies gossip updates and probe results to the member table."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    suspicions: dict[str, Suspicion] = attrs.field(factory=dict)
    """Active suspicions by member name."""
    on_suspected: Callable[[MemberEntry], None] = lambda entry: None
    """Called when a member is suspected, so that the prober can confirm the suspicion."""

    def apply_update(self, update: Update, cause: str, *, exchange: bool = False) -> None:
        """Apply a received record about another member. `exchange` marks a full state exchange."""
        record = update.member
        holder = self._table.remembered.get(record.name)
        if (
            holder is not None
            and holder.identity != record.identity
            and holder.claim > record.claim
        ):
            self.restore_member(holder)  # It keeps the name, and the sender learns of it.
        entry = self._table.get(record.name)
        if entry is None:
            self._add_member(update, cause, exchange)
            return
        # The peer's verdict may be outdated. As a suspect, the member can still refute it.
        if exchange and record.liveness is Liveness.DEAD and entry.member.is_running:
            record = record.with_liveness(Liveness.SUSPECT)
        if record.order > entry.member.order:
            self._replace_record(entry, record, update.source, cause)
            if record.liveness is Liveness.SUSPECT:
                self.on_suspected(entry)
        elif record.order == entry.member.order:
            self._confirm_suspicion(entry, update.source)
        elif record.liveness is Liveness.ALIVE:
            self._rebroadcast_status(entry)

    def suspect(self, entry: MemberEntry, *, refused: bool) -> None:
        """Suspect a member that did not answer this node's probe. `refused` is True if its port
        refused a connection."""
        me = self._local.me.name
        name = entry.member.name
        if entry.member.liveness is Liveness.ALIVE:
            cause = "connection refused" if refused else "no answer"
            self._replace_record(entry, entry.member.with_liveness(Liveness.SUSPECT), me, cause)
        else:
            self._confirm_suspicion(entry, me)
        suspicion = self.suspicions.get(name)
        if refused and suspicion is not None:
            suspicion.mark_refused(self._local.settings.refused_share)
            self._set_timer(name, suspicion)

    def end_incarnation(self, entry: MemberEntry, cause: str) -> None:
        """Declare a member dead because another node answers at its address."""
        if entry.member.is_running:
            me = self._local.me.name
            self._replace_record(entry, entry.member.with_liveness(Liveness.DEAD), me, cause)

    def restore_member(self, member: MemberRecord) -> None:
        """Restore a member from the persisted list.

        Dead and left members keep their state. Running members are suspected, without gossiping the
        suspicion, until there is an update or it times out.
        """
        cause = "restored from the stored member list"
        if not member.is_running:
            self._table.put(member, self._local.now)
            if member.liveness is Liveness.DEAD:
                self._local.report_change("failed", member, None, cause)
            return
        alive_record = member.with_liveness(Liveness.ALIVE)
        suspect_record = member.with_liveness(Liveness.SUSPECT)
        self._table.put(alive_record, self._local.now)
        self._local.report_change("joined", alive_record, None, cause)
        self._start_suspicion(self._table.put(suspect_record, self._local.now))
        self._local.report_change(
            "suspected", suspect_record, alive_record, "no contact since startup"
        )

    def _expire_suspicion(self, name: str) -> None:
        """Declare a member dead after its suspicion has timed out.

        If it has responded since the suspicion began, a refutation is probably in flight, so wait
        for the minimum timeout from that response.
        """
        entry = self._table.get(name)
        suspicion = self.suspicions.get(name)
        assert entry is not None, "a suspected member is in the table"
        assert suspicion is not None, "each suspicion timer has a suspicion"
        extended_deadline = min(
            entry.responded_at + suspicion.min_timeout_s,
            suspicion.started_at + suspicion.max_timeout_s,
        )
        has_responded = self._local.settings.lifeguard and entry.responded_at > suspicion.started_at
        if has_responded and extended_deadline > self._local.now:
            self._local.timers.set((self._expire_suspicion, name), extended_deadline)
            self.on_suspected(entry)
            return
        # Under load, both the suspicion and its refutation travel slowly.
        load_deadline = suspicion.started_at + 2 * self._local.silence_grace_s
        if load_deadline > self._local.now and not suspicion.refused:
            self._local.timers.set((self._expire_suspicion, name), load_deadline)
            return
        confirmations = len(suspicion.confirmers)
        suspected_s = self._local.now - suspicion.started_at
        dead_record = entry.member.with_liveness(Liveness.DEAD)
        cause = f"suspected for {suspected_s:.2f} s, confirmed by {confirmations}"
        self._replace_record(entry, dead_record, self._local.me.name, cause)

    def postpone_suspicions(self, seconds: float) -> None:
        """Extend all suspicions by the duration of a local process pause."""
        for suspicion in self.suspicions.values():
            suspicion.postpone(seconds)

    def reap(self) -> None:
        """Purge expired member tombstones, and the oldest ones beyond `tombstone_max`.

        A stopped member still owns data, so its record never expires by age.
        """
        settings = self._local.settings
        now = self._local.now
        for liveness in (Liveness.LEFT, Liveness.DEAD):
            tombstones = [e for e in self._table if e.member.liveness is liveness]
            # Stopped members come last, so that they are the last to be forgotten.
            tombstones.sort(key=lambda e: (_is_stopped(e.member), e.changed_at, e.member.name))
            surplus = len(tombstones) - settings.tombstone_max
            for index, entry in enumerate(tombstones):
                is_expired = (
                    liveness is Liveness.LEFT
                    and now - entry.changed_at > settings.tombstone_seconds
                )
                if index < surplus or (is_expired and not _is_stopped(entry.member)):
                    self._table.remove(entry.member.name)
                    self._disseminator.rumours.forget(entry.member.name)
                    self._local.report_change("reaped", entry.member, entry.member, "forgotten")

    def _add_member(self, update: Update, cause: str, exchange: bool) -> None:
        record = update.member
        if len(self._table) >= MEMBERS_MAX:
            self._local.increment_counter("members_full")
            return
        # Dead and stopped members may still own data, so add them. Also accept the departure of a
        # persisted member, which would otherwise be assumed to be up.
        stored_record = self._table.remembered.get(record.name)
        has_departed = (
            stored_record is not None
            and not record.is_running
            and record.order > stored_record.order
        )
        if exchange and (record.liveness is Liveness.DEAD or _is_stopped(record) or has_departed):
            self._table.put(record, self._local.now)
            self._local.report_change(_EVENTS[record.liveness], record, None, cause)
            self._limit_tombstones(record)
        elif record.liveness is Liveness.ALIVE or (record.is_running and exchange):
            entry = self._table.put(record.with_liveness(Liveness.ALIVE), self._local.now)
            self._disseminator.broadcast(Update(entry.member))
            self._local.report_change("joined", entry.member, None, cause)
            if record.liveness is Liveness.SUSPECT:
                self._replace_record(entry, record, update.source, cause)

    def _replace_record(
        self, entry: MemberEntry, record: MemberRecord, source: str, cause: str
    ) -> None:
        """Replace a known member's record, update its suspicion, and broadcast the change."""
        old_record = entry.member
        self._local.timers.cancel((self._expire_suspicion, old_record.name))
        self.suspicions.pop(old_record.name, None)
        self._table.put(record, self._local.now)
        entry.accuser = "" if record.liveness is Liveness.ALIVE else source
        if record.liveness is Liveness.SUSPECT:
            self._start_suspicion(entry)
        self._disseminator.broadcast(Update(record, entry.accuser))
        event = _classify_change(old_record, record)
        if event is not None:
            self._local.report_change(event, record, old_record, cause)
        self._limit_tombstones(record)

    def _limit_tombstones(self, member: MemberRecord) -> None:
        if not member.is_running:
            limit = self._local.settings.tombstone_max
            # The margin amortizes the table scan.
            if self._table.count(member.liveness) > limit + limit // 4:
                self.reap()

    def _start_suspicion(self, entry: MemberEntry) -> None:
        local = self._local
        host_count = self._table.count_running_hosts(local.me.name)
        accuser = entry.accuser or local.me.name
        suspicion = start_suspicion(local.settings, local.now, host_count, accuser)
        self.suspicions[entry.member.name] = suspicion
        self._set_timer(entry.member.name, suspicion)

    def _set_timer(self, name: str, suspicion: Suspicion) -> None:
        self._local.timers.set(
            (self._expire_suspicion, name), max(suspicion.ends_at, self._local.now)
        )

    def _confirm_suspicion(self, entry: MemberEntry, source: str) -> None:
        suspicion = self.suspicions.get(entry.member.name)
        if suspicion is not None and suspicion.confirm(source):
            self._set_timer(entry.member.name, suspicion)
            self._disseminator.broadcast(Update(entry.member, source))

    def _rebroadcast_status(self, entry: MemberEntry) -> None:
        """Rebroadcast a member's suspect or dead status in response to a stale "alive" update.

        The sender has not learned it yet, and the member itself must learn it in order to refute.
        """
        is_accused = entry.member.liveness is not Liveness.ALIVE
        is_quiet = self._local.now - entry.notified_at >= self._local.settings.probe_interval
        if is_accused and is_quiet and entry.member.name not in self._disseminator.rumours:
            entry.notified_at = self._local.now
            self._disseminator.broadcast(Update(entry.member, entry.accuser))


def _is_stopped(member: MemberRecord) -> bool:
    """Return True if the member shut down gracefully, but remains in the ring."""
    return member.liveness is Liveness.LEFT and member.role is Role.ACTIVE


def _classify_change(before: MemberRecord, after: MemberRecord) -> Event | None:
    """Classify a record change as an `Event`, or return None if it is insignificant."""
    if after.liveness is Liveness.ALIVE and before.identity != after.identity:
        return "replaced"
    if before.liveness is after.liveness:
        has_changed = after.liveness is Liveness.ALIVE and not after.has_same_description(before)
        return "changed" if has_changed else None
    if after.liveness is Liveness.ALIVE:
        return "cleared" if before.is_running else "returned"
    return _EVENTS[after.liveness]


_EVENTS: dict[Liveness, Event] = {
    Liveness.SUSPECT: "suspected",
    Liveness.DEAD: "failed",
    Liveness.LEFT: "left",
}
