"""Refutes suspicions about this node, and resolves conflicts over its name.

A refutation is a higher incarnation (SWIM §4.2), persisted before it is sent.

If two processes share a name, the one with the lower (incarnation, identity) stops. These values
only increase, so exactly one survives. A new node never takes the name of a live member. It takes a
dead member's name with a much higher incarnation. The member's old data directory then loses for
good, even if it returns while its successor is down. It gets the name back only at the successor's
own address, as a volume does that was not mounted for one start.
"""

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import GossipStopped, OperatorNotice, StartPushPull
from dynamo.kernel.gossip.swim.member import INCARNATION_MAX, MemberRecord
from dynamo.kernel.gossip.swim.state import NEVER, MachineState

TAKEOVER_LEAP = 1_000_000
"""The incarnation increase with which a new node takes over a dead member's name."""


class Refutation:
    """Maintains this node's incarnation in response to gossip about its own name."""

    def __init__(self, local: MachineState, disseminator: Disseminator, may_replace: bool) -> None:
        self._local = local
        self.may_replace = may_replace
        """True while this node may take its name from another data directory of its cluster."""
        self._disseminator = disseminator
        self.is_contested = False
        """True while this node waits for a live member to release its name."""
        self._objected_at = self._clone_checked_at = float("-inf")
        """When this node last asserted its name, and last checked for a clone (rate limits)."""

    def claim_name(self) -> None:
        """Increment this node's incarnation and broadcast its record."""
        self._local.raise_incarnation(self._local.me.incarnation + 1)
        self._announce_claim()

    def handle_own_record(self, record: MemberRecord, cause: str) -> None:
        """Handle a received member record that has this node's name."""
        # No valid incarnation would be left to refute such a record.
        if record.incarnation >= INCARNATION_MAX - TAKEOVER_LEAP:
            self._local.increment_counter("bad_member")
        elif record.identity == self._local.me.identity:
            self._refute(record, cause)
        elif record.claim > self._local.me.claim:
            self._handle_rival(record)
        elif self._local.has_claimed_name:
            self._local.increment_counter("name_conflicts")
            self._assert_name(record)

    def _stop_on_name_conflict(self) -> None:
        """Stop, because another member has held the name beyond `name_conflict_timeout`."""
        if not self._local.has_claimed_name:
            self._local.stop(GossipStopped("name_taken"))

    def _assert_name(self, rival: MemberRecord) -> None:
        """Assert this node's name to the cluster, and to a rival with lower precedence."""
        local = self._local
        if local.now - self._objected_at >= local.settings.gossip_interval:
            self._objected_at = local.now
            self._disseminator.broadcast_self()
            if rival.address != local.me.address:
                self._send_own_record(rival.address)

    def _refute(self, record: MemberRecord, cause: str) -> None:
        """Refute a record of this node that has a worse liveness or a higher incarnation."""
        local = self._local
        if record.is_running and record.address != local.me.address:
            self._check_for_clone(record)
        if record.incarnation < local.me.incarnation or not record.incarnation:
            return
        if record.incarnation == local.me.incarnation and record.liveness <= local.me.liveness:
            return
        local.raise_incarnation(record.incarnation + 1)
        self._disseminator.broadcast_self()
        if not local.is_stopping:
            local.awareness.change_by(1)
            local.increment_counter("refutations")
            local.effects.append(OperatorNotice("refuted", record.liveness.label, cause))

    def _send_own_record(self, address: str) -> None:
        """Send this node's record to a process that uses the same name.

        Without a secret, use TCP, since a forged address could be used for UDP amplification.
        """
        local = self._local
        if local.secret:
            self._disseminator.send_record(address, local.me)
        else:
            local.effects.append(StartPushPull(address, local.me.name))

    def _check_for_clone(self, record: MemberRecord) -> None:
        """Report that others know this node under another address.

        Either this node has moved, or another process runs on a copy of its data directory.
        """
        local = self._local
        if local.now - self._clone_checked_at >= local.settings.seed_interval:
            self._clone_checked_at = local.now
            local.effects.append(OperatorNotice("elsewhere", record.name, record.address))
            self._send_own_record(record.address)  # Lets a duplicate detect the conflict too.

    def _handle_rival(self, record: MemberRecord) -> None:
        """Handle a higher-precedence record with this node's name: take over, stop or wait."""
        local = self._local
        # The holder is gone if it is dead, or if this process has its address now.
        has_address = record.address == local.me.address
        is_holder_gone = not record.is_running or has_address
        is_successor = record.lineage in (0, local.me.lineage) and not self.may_replace
        if is_successor and not has_address:
            local.stop(GossipStopped("replaced", record))
        elif is_holder_gone and not local.is_stopping:
            local.raise_incarnation(record.incarnation + TAKEOVER_LEAP)
            self._announce_claim()
        elif local.has_claimed_name:
            local.stop(GossipStopped("name_taken", record))
        else:
            self.is_contested = True
            if local.timers.due_at((self._stop_on_name_conflict,)) == NEVER:
                local.effects.append(OperatorNotice("name_contended", record.name, record.address))
                local.schedule((self._stop_on_name_conflict,), local.settings.name_conflict_timeout)

    def _announce_claim(self) -> None:
        self.is_contested = False
        self._local.timers.cancel((self._stop_on_name_conflict,))
        self._disseminator.broadcast_self()
