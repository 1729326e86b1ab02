"""Reminders: UDP notifications that a member has missed a change and must catch up.

A member can pass every probe yet miss changes, if its TCP port is blocked or its disk fails. If it
does not acknowledge a reminder, it is suspected. The suspicion reaches it through gossip, and
refuting it also triggers catch-up.
"""

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import ReminderEnded
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.messages import Reminder
from dynamo.kernel.gossip.swim.settings import GossipSettings
from dynamo.kernel.gossip.swim.state import MachineState

SUSPECT_AFTER = 3
"""Number of unanswered datagrams after which the member is suspected."""

TRANSMISSIONS_MAX = 7
"""Maximum transmissions per reminder. A member that is paused for all of them detects the pause
itself."""

RETRANSMIT_MIN_S = 0.1
"""Minimum retransmission interval."""


def retransmit_interval_s(settings: GossipSettings) -> float:
    """Return the retransmission interval for reminders."""
    return max(settings.probe_timeout / SUSPECT_AFTER, RETRANSMIT_MIN_S)


@attrs.define
class PendingReminder:
    """An unacknowledged `Reminder`."""

    name: str
    transmissions: int = 0
    suspected_incarnation: int | None = None
    """The incarnation of the member that this node has suspected."""

    def is_refuted_by(self, member: MemberRecord) -> bool:
        """Return True if this record shows that the member has refuted the suspicion."""
        return (
            self.suspected_incarnation is not None
            and member.incarnation > self.suspected_incarnation
        )


@attrs.define(eq=False, repr=False)
class ReminderSender:
    """Sends and retransmits missed-change notifications."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _pending: dict[int, PendingReminder] = attrs.field(factory=dict)

    def remind(self, name: str, number: int) -> None:
        """Notify a member that it has missed a change. Emits `ReminderEnded(number)` when done.

        Completes immediately if the member ignored an earlier reminder and has not refuted since.
        """
        entry = self._table.get(name)
        if entry is not None and entry.ignored_reminder == entry.member.order:
            self._send(entry, number)
            self._local.effects.append(ReminderEnded(number))
            return
        self._pending[number] = PendingReminder(name)
        self._retransmit(number)

    def report_unreachable(self, name: str) -> None:
        """Notify a member that its TCP port is unreachable, without waiting for an ack."""
        entry = self._table.get(name)
        if entry is not None and entry.member.is_running:
            message = Reminder(self._local.origin, 0, is_unreachable=True)
            self._disseminator.send(entry.member.address, message)

    def _retransmit(self, number: int) -> None:
        """Retransmit a reminder, suspecting the member or giving up as attempts run out."""
        reminder = self._pending[number]
        entry = self._table.get(reminder.name)
        if entry is None or not entry.member.is_running or reminder.is_refuted_by(entry.member):
            self._finish_reminder(number)
        elif reminder.transmissions == TRANSMISSIONS_MAX:
            entry.ignored_reminder = entry.member.order
            self._finish_reminder(number)
        else:
            if reminder.transmissions == SUSPECT_AFTER:
                reminder.suspected_incarnation = entry.member.incarnation
                if entry.member.liveness is Liveness.ALIVE:
                    self._liveness.suspect(entry, refused=False)
                self._disseminator.send_updates(entry)
            reminder.transmissions += 1
            self._send(entry, number)
            interval_s = retransmit_interval_s(self._local.settings)
            self._local.schedule((self._retransmit, number), interval_s)

    def handle_ack(self, origin: MemberId, number: int) -> bool:
        """Handle an ack. Return False if it answers no reminder."""
        reminder = self._pending.get(number)
        if reminder is None or reminder.name != origin.name:
            return False
        self._finish_reminder(number)
        return True

    def _send(self, entry: MemberEntry, number: int) -> None:
        self._disseminator.send(entry.member.address, Reminder(self._local.origin, number))

    def _finish_reminder(self, number: int) -> None:
        del self._pending[number]
        self._local.timers.cancel((self._retransmit, number))
        self._local.effects.append(ReminderEnded(number))
