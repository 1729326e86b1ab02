"""The reaction of this node to accusations, and to other processes that claim its name.

This node refutes an accusation by a higher incarnation (SWIM §4.2), which is on disk before it is
sent.

If two processes have one name, the one with the higher (incarnation, identity) goes on and the
other stops. Claims only rise, so two processes can never each see the other above itself. Exactly
one of them survives.

A new node has no incarnation yet. It never takes a name from a member that is up. It can take the
name of a dead member, by an incarnation far above the last one. So the dead process loses if it
comes back.
"""

from __future__ import annotations

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import ExchangeState, GossipStopped, OperatorNotice
from dynamo.kernel.gossip.swim.member import INCARNATION_MAX, MemberRecord
from dynamo.kernel.gossip.swim.state import NEVER, MachineState

TAKEOVER_LEAP = 1024
"""The step above the incarnation of a dead member by which a new node claims its name."""


class Refutation:
    """This node's claim to its own name."""

    def __init__(self, local: MachineState, disseminator: Disseminator) -> None:
        self._local = local
        self._disseminator = disseminator
        self.contested = False
        """True while a live member holds the name and this node waits for it to go."""
        self._objected = self._looked = float("-inf")
        """Times at which this node last told a rival of its claim, and last looked for a copy of
        itself."""

    def claim(self) -> None:
        """Claim the name by a new incarnation, and spread the claim."""
        self._local.raise_incarnation(self._local.me.incarnation + 1)
        self._announce_claim()

    def handle_evidence(self, heard: MemberRecord, cause: str) -> None:
        """Handle a record about this node's own name that came from outside."""
        # No valid incarnation would be left to refute such a record.
        if heard.incarnation >= INCARNATION_MAX - TAKEOVER_LEAP:
            self._local.add_count("bad_member")
        elif heard.identity == self._local.me.identity:
            self._hear_of_me(heard, cause)
        elif heard.claim > self._local.me.claim:
            self._yield_to(heard)
        elif self._local.claimed:
            self._local.add_count("name_conflicts")
            self._object_to(heard)

    def _give_up(self) -> None:
        """Stop, because another member has held the name for longer than `name_patience`."""
        if not self._local.claimed:
            self._local.stop(GossipStopped("name_taken"))

    def _object_to(self, rival: MemberRecord) -> None:
        """Tell the others, and a process with a lower claim to the name, that the name is taken."""
        local = self._local
        if local.now - self._objected >= local.settings.gossip_interval:
            self._objected = local.now
            self._disseminator.broadcast_self()
            if rival.address != local.me.address:
                self._tell_of_me(rival.address)

    def _hear_of_me(self, heard: MemberRecord, cause: str) -> None:
        """Refute a record of this very node if it accuses the node or is newer than its own
        record."""
        local = self._local
        if heard.is_running and heard.address != local.me.address:
            self._look_for_duplicate(heard)
        if heard.incarnation < local.me.incarnation or not heard.incarnation:
            return
        if heard.incarnation == local.me.incarnation and heard.liveness <= local.me.liveness:
            return
        local.raise_incarnation(heard.incarnation + 1)
        self._disseminator.broadcast_self()
        if not local.is_stopping:
            local.awareness.change_by(1)
            local.add_count("refutations")
            local.effects.append(OperatorNotice("refuted", heard.liveness.word, cause))

    def _tell_of_me(self, address: str) -> None:
        """Tell a process that claims this node's name about this node.

        Without a secret the address may be forged, and this node's record may be longer than the
        message that named the address. So the process is told over TCP.
        """
        local = self._local
        if local.secret:
            self._disseminator.send_record(address, local.me)
        else:
            local.effects.append(ExchangeState(address, local.me.name))

    def _look_for_duplicate(self, heard: MemberRecord) -> None:
        """Report that others know this node under another address.

        Either this node has moved, or another process runs on a copy of its data directory.
        """
        local = self._local
        if local.now - self._looked >= local.settings.seed_interval:
            self._looked = local.now
            local.effects.append(OperatorNotice("elsewhere", heard.name, heard.address))
            self._tell_of_me(heard.address)  # So a duplicate looks for this node, too.

    def _yield_to(self, heard: MemberRecord) -> None:
        """React to a higher claim to this node's name: take the name over, stop, or wait."""
        local = self._local
        # The holder is gone if it is dead, or if this process has its address now.
        ended = not heard.is_running or heard.address == local.me.address
        if ended and not local.is_stopping:
            local.raise_incarnation(heard.incarnation + TAKEOVER_LEAP)
            self._announce_claim()
        elif local.claimed:
            local.stop(GossipStopped("name_taken", heard))
        else:
            self.contested = True
            if local.timers.due_at((self._give_up,)) == NEVER:
                local.effects.append(OperatorNotice("name_contended", heard.name, heard.address))
                local.timers.set((self._give_up,), local.now + local.settings.name_patience)

    def _announce_claim(self) -> None:
        self.contested = False
        self._local.timers.cancel((self._give_up,))
        self._disseminator.broadcast_self()
