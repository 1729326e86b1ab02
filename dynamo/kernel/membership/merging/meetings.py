"""Judges each store that gossip has met, and admits it only after their tables have merged.

Model
-----

`dynamo.kernel.membership.merging.cluster_merge` describes a merge as a whole. This module is its
first step. Gossip reports a node of another lineage, but stores nothing of it. A `Meeting` then
reads both stores, and calls `judge_meeting`. If they may merge, this node stores the merge, and
only then lets gossip admit the other lineage. A refusal changes neither store.

A refusal is reported only when a second reading confirms it, because a first start may still be
under way. The meeting then goes on while the other process runs, because an operator may consent
on either side. Meanwhile a load balancer must not mix the two stores, so the node that was started
to join the other one does not serve (`dynamo.kernel.model.merging.store_precedence`). The refusal
ends when that address answers without the other store.

After a veto, the store that would have been established keeps serving. If both stores serve, or
share the names of nodes, the meeting is *split*. A store that shares no protocol version with this
node is refused unread.

Example
-------

n1 is in production. n4 was used for a trial, and is started unwiped, with n1 as its seed. Both have
files in `docs`, and an access key `root` with different secrets.

1. n1 and n4 each begin a meeting. The verdict is a refusal, and a second later it is the same.
2. Both report `store_collision`. n1 goes on serving. n4 answers 503, and stores the refusal, so
   that it also waits after a restart.
3. The operator runs `dynamo merge --keep n1` on n1, which stores the merge and admits n4.
4. n4 finds the record of that merge in the table of n1, and follows it. Its meeting ends, and it
   serves as a member.

tests/sim/test_store_meetings.py runs the refusal and the consent.
"""

from collections.abc import Callable
from functools import partial
from itertools import permutations
from typing import Any, Protocol

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo import __version__
from dynamo.errors import DynamoError, NotReady, PeerFault
from dynamo.kernel.gossip.swim.effects import ClusterMet
from dynamo.kernel.gossip.swim.member import MemberRecord, with_refused_flag
from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView, Peer
from dynamo.kernel.membership.admission import PeerAdmission
from dynamo.kernel.membership.directory_history import update_seed_history
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.merging.cluster_merge import ClusterMerger
from dynamo.kernel.membership.merging.encounter import TIMEOUT_S, Encounter, Party, read_encounter
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.membership.readiness import ReadinessTracker
from dynamo.kernel.model.merging.merge_veto import NodeAccess
from dynamo.kernel.model.merging.store_contents import States
from dynamo.kernel.model.merging.store_meeting import Refusal, Store, judge_meeting
from dynamo.kernel.model.merging.store_precedence import SeedHistory, Stance, is_joining, must_wait
from dynamo.kernel.model.merging.table_merge import Merge
from dynamo.kernel.replica.fan_out import gather_replies
from dynamo.kernel.wire.control_messages import StanceRead, StanceReply
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import UPGRADE_ADVICE
from dynamo.log import make_logger
from dynamo.runtime.repeater import Repeater

MEETINGS_MAX = 16

RETRY_S = 0.5
CONFIRMATION_S = 1.0
"""The time between the two refusals that a report needs. A first start may still be under way."""

RECHECK_S = 5.0
STATES_PER_S = 100
"""How many states a meeting lists per second in the long run, at most."""

UNDECIDED_ATTEMPTS = 10
"""For how many attempts without a verdict a meeting delays the start of this node."""

log = make_logger()


class MeetingView(ClusterView, Protocol):
    """The parts of `Membership` that the meetings use."""

    identity: NodeIdentity
    gossip: GossipProtocol
    admission: PeerAdmission
    peers: PeerTable
    merger: ClusterMerger
    readiness: ReadinessTracker

    @property
    def is_stopping(self) -> bool: ...

    def dial_anonymously(self, address: str) -> Peer: ...

    def update_description(self, **changes: Any) -> None: ...

    def watch_ring(self, watcher: Callable[[], None]) -> None: ...


class SecretComparison(Protocol):
    """The extension point for the secrets in two bucket tables, which the kernel cannot read."""

    def have_different_secrets(self, first: States, second: States) -> bool:
        """Return True if the stores' configurations have given one key different secrets."""

    def list_different_keys(self, first: States, second: States) -> frozenset[str]:
        """Return the entries of the keys that both have, with different secrets or limits."""


@attrs.define(eq=False, repr=False)
class Meeting:
    """The contact with one node of another store."""

    address: str
    name: str = ""
    lineage: int = 0
    """0 until the node has answered this process."""

    boot: str = ""
    is_seed: bool = False
    """True if that node is a seed of this one."""

    is_sought: bool = False
    """True if this node is a seed of that one."""

    attempts: int = 0
    is_silent: bool = False
    """True if the last attempt has not reached that node."""

    was_refused: bool = False
    collisions: str = ""
    """Why the stores stay apart. Empty until a refusal is confirmed."""

    must_wait: bool = False
    is_split: bool = False
    """True if this node serves, although the other store serves too, or has its name."""

    shares_names: bool = False
    """True if both stores have a node of the same name."""

    established_lineage: int = 0
    """That of the last veto. It outlasts the grounds for the merge."""

    stores: list[str] = attrs.field(factory=list)
    repeater: Repeater = attrs.field(init=False)


class StoreMeetings:
    """This node's meetings with other stores."""

    hold_reason = ""
    """Why a collision keeps this node from serving, or ""."""

    secrets: SecretComparison | None = None
    access = NodeAccess()

    _has_new_seeds = False
    _is_primary_refused = False
    _stopped = False

    def __init__(self, view: MeetingView) -> None:
        self._view = view
        self._identity = view.identity
        self._started_at = view.identity.clock.seconds()
        self.by_address: dict[str, Meeting] = {}

    @property
    def _seeds(self) -> SeedHistory:
        return self._view.readiness.history.seeds

    @property
    def is_undecided(self) -> bool:
        """True while a seed may turn out to belong to a store that this node must wait for."""
        return any(
            meeting.is_seed and not meeting.collisions and meeting.attempts < UNDECIDED_ATTEMPTS
            for meeting in self.by_address.values()
        )

    def list_refused(self) -> tuple[str, ...]:
        """Return the addresses of the nodes whose stores collide with this one."""
        return tuple(address for address, met in self.by_address.items() if met.collisions)

    def start(self) -> None:
        """Resume the refusal of an earlier process. Gossip must have started."""
        self._has_new_seeds = not self._seeds.is_proven
        self._view.watch_ring(self._reexamine_refusals)
        if address := self._seeds.refused_at:
            meeting = self._add_meeting(address)
            meeting.is_seed = True
            meeting.must_wait = True
            self._update_hold()

    def stop(self) -> None:
        self._stopped = True
        for meeting in self.by_address.values():
            meeting.repeater.stop()

    def handle_contact(self, contact: ClusterMet) -> None:
        node = contact.node
        meeting = self.by_address.get(node.address)
        if self._view.merger.has_merged_with(node.lineage):
            self._admit(node.lineage, node.address)
            return
        if meeting is None:
            if len(self.by_address) >= MEETINGS_MAX:
                return
            meeting = self._add_meeting(node.address)
            if not contact.is_seed:  # Its own seeds may be evidence too.
                self._view.gossip.contact_merge_seeds()
        elif contact.has_admitted or (contact.is_seed and not meeting.is_seed):
            meeting.repeater.wake()
        meeting.name = node.name
        meeting.lineage = meeting.lineage or node.lineage
        meeting.is_seed |= contact.is_seed
        meeting.is_sought |= contact.is_sought
        self._update_hold()

    def _reexamine_refusals(self) -> None:
        """Other members may have had grounds for a merge, and have admitted a refused node."""
        for meeting in self.by_address.values():
            if meeting.collisions:
                meeting.repeater.wake()

    def follow_primary(self, primary: MemberRecord) -> None:
        """Let a secondary process wait as long as the primary of its host does."""
        if primary.is_refused != self._is_primary_refused:
            self._is_primary_refused = primary.is_refused
            self._update_hold()

    def handlers(self) -> dict[type[AnyRequest], Callable[..., object]]:
        return {StanceRead: self._handle_stance_read}

    def _handle_stance_read(self, request: StanceRead) -> StanceReply:
        # Without gossip, this node cannot learn that the caller is its seed.
        if self._view.is_stopping:
            raise NotReady("This node is stopping.")
        return StanceReply(self._describe_stance(request.lineage), access=self.access)

    def _describe_stance(self, lineage: int) -> Stance:
        has_seed = any(m.is_seed and m.lineage == lineage for m in self.by_address.values())
        return Stance(
            has_seed=has_seed,
            has_new_seeds=self._has_new_seeds and not self._seeds.founded_at_ms,
            is_refused=bool(self._seeds.refused_at),
            host_count=len(self._view.layout.hosts),
            process_age_s=self._identity.clock.seconds() - self._started_at,
            store_uptime_s=self._measure_store_uptime_s(),
        )

    async def read_stores(self, peer: Peer, hello: NodeInfo) -> Encounter:
        """Read this store, and that of a peer. Raises `DynamoError`."""
        if not self._view.admission.is_foreign(hello.standing):
            raise NotReady(f"{hello.name} belongs to no other store any more.")
        if reason := self._describe_incompatibility(hello):
            raise NotReady(reason)
        state = self._view.gossip.state(hello.cluster)
        return await read_encounter(self._identity, self._view.merger, state, peer, hello)

    async def describe_stores(self, encounter: Encounter) -> list[str]:
        """Count the files of both stores, and describe each for an operator."""
        return [await self._describe_store(*parties) for parties in permutations(encounter)]

    async def _describe_store(self, party: Party, other: Party) -> str:
        others = (m for m in party.members if m.is_running and m.name != party.hello.name)
        dial = self._view.dial_anonymously
        calls = {m.name: Deferred.fromCoroutine(dial(m.address).hello(TIMEOUT_S)) for m in others}
        hellos, _ = await gather_replies(self._identity.clock, calls, TIMEOUT_S)
        return party.describe([party.hello, *hellos.values()], other)

    async def merge(self, encounter: Encounter, merge: Merge) -> None:
        """Store a decided merge, and let the members of both stores join each other."""
        hello = encounter.remote.hello
        if encounter.is_compatible:
            await self._view.merger.store_merge(merge, hello)
        self._admit(encounter.remote.store.table.lineage, hello.cluster)

    def _add_meeting(self, address: str) -> Meeting:
        meeting = self.by_address[address] = Meeting(address)
        meeting.repeater = Repeater(self._identity.clock, partial(self._examine, meeting))
        meeting.repeater.wake()
        return meeting

    async def _examine(self, meeting: Meeting) -> float | None:
        """Judge a meeting. Return the time until the next attempt."""
        delay_s: float | None = RETRY_S if meeting.attempts < UNDECIDED_ATTEMPTS else RECHECK_S
        peer = self._view.dial_anonymously(meeting.address)
        try:
            hello = await peer.hello(TIMEOUT_S)
            meeting.is_silent = False
            is_resolved = self._is_resolved(meeting, hello)
            has_restarted = meeting.boot not in ("", hello.boot)  # It may have other seeds now.
            if is_resolved or (has_restarted and self._seeds.refused_at != meeting.address):
                self._end(meeting, is_resolved=is_resolved)
            else:
                delay_s = await self._judge(meeting, peer, hello)
        except DynamoError as error:
            log.debug("The store at {to} was not read: {why}", to=meeting.address, why=error)
            if isinstance(error, PeerFault):
                self._lose_contact(meeting)
        meeting.attempts += 1
        self._update_hold()
        return delay_s

    def _lose_contact(self, meeting: Meeting) -> None:
        """End a meeting whose node is gone, unless nothing else would keep this node waiting."""
        meeting.is_silent = True
        has_other_hold = any(m.must_wait and not m.is_silent for m in self.by_address.values())
        if has_other_hold or self._seeds.refused_at != meeting.address:
            self._end(meeting, is_resolved=True)

    def _is_resolved(self, meeting: Meeting, hello: NodeInfo) -> bool:
        """Return True if the node at the address is a member now, or its store is gone."""
        if hello.standing is None or not self._view.admission.is_foreign(hello.standing):
            return True
        return meeting.lineage not in (0, hello.standing.lineage)

    async def _judge(self, meeting: Meeting, peer: Peer, hello: NodeInfo) -> float | None:
        assert hello.standing is not None, "a node without one is not foreign"
        meeting.name = hello.name
        meeting.lineage = hello.standing.lineage
        meeting.boot = hello.boot
        if reason := self._describe_incompatibility(hello):
            self._refuse_unread(meeting, hello, reason)
            return RECHECK_S
        encounter = await self.read_stores(peer, hello)
        reply = await peer.call(StanceRead(self._view.layout.lineage, applies_veto=True))
        remote = replace(reply.stance, has_seed=reply.stance.has_seed or meeting.is_sought)
        local = self._describe_stance(meeting.lineage)
        own = attrs.evolve(encounter.local.store, access=self.access)
        other = attrs.evolve(encounter.remote.store, access=reply.access or NodeAccess())
        meeting.shares_names = not own.names.isdisjoint(other.names)
        verdict = judge_meeting(
            self._add_evidence(own, other, local, remote),
            self._add_evidence(other, own, remote, local),
        )
        if meeting.was_refused and isinstance(verdict, Refusal):
            meeting.stores = await self.describe_stores(encounter)
        if self._stopped or self.by_address.get(meeting.address) is not meeting:
            return None
        if not isinstance(verdict, Refusal):
            await self.merge(encounter, verdict)
            return None
        meeting.established_lineage = verdict.established_lineage or meeting.established_lineage
        if not meeting.was_refused:
            meeting.was_refused = True
            return CONFIRMATION_S
        self._refuse(meeting, verdict.reason, local, remote)
        state_count = sum(len(p.store.table.states) for p in encounter)
        return max(RECHECK_S, state_count / STATES_PER_S)

    def _add_evidence(self, store: Store, other: Store, stance: Stance, opposite: Stance) -> Store:
        tables = (store.table.states, other.table.states)
        secrets = self.secrets
        return attrs.evolve(
            store,
            has_other_secret=secrets is not None and secrets.have_different_secrets(*tables),
            has_seed=stance.has_seed,
            is_joining=is_joining(stance, opposite),
            different_keys=secrets.list_different_keys(*tables) if secrets else frozenset(),
        )

    def _describe_incompatibility(self, hello: NodeInfo) -> str:
        reason = self._identity.protocol.incompatibility_reason(hello, __version__)
        return reason and f"{hello.name} {reason}. {UPGRADE_ADVICE}"

    def _refuse_unread(self, meeting: Meeting, hello: NodeInfo, reason: str) -> None:
        """Refuse a node that cannot tell its stance. It counts as joining while it asks."""
        is_asking = meeting.is_sought
        remote = Stance(has_seed=is_asking, has_new_seeds=is_asking, store_uptime_s=hello.uptime)
        if not self._stopped and self.by_address.get(meeting.address) is meeting:
            local = self._describe_stance(meeting.lineage)
            self._refuse(meeting, reason, local, remote)

    def _refuse(self, meeting: Meeting, collisions: str, local: Stance, remote: Stance) -> None:
        if not meeting.collisions:
            log.error(
                "{name} at {address} belongs to another store, which collides with this one. "
                "{collisions} The two stay apart. `dynamo status` shows the ways out.",
                name=meeting.name,
                address=meeting.address,
                collisions=collisions,
            )
        self._view.gossip.refuse_node(meeting.address)
        meeting.collisions = collisions
        established = meeting.established_lineage
        meeting.must_wait = must_wait(local, remote) and established in (0, meeting.lineage)
        is_other_waiting = must_wait(remote, local) and established != meeting.lineage
        meeting.is_split = not meeting.must_wait and (meeting.shares_names or not is_other_waiting)
        if meeting.must_wait and not (must_wait(remote, local) or self._seeds.refused_at):
            update_seed_history(self._identity, refused_at=meeting.address)
        elif local.has_seed and not meeting.must_wait:
            self._has_new_seeds = False
            update_seed_history(self._identity, is_proven=True)

    def _admit(self, lineage: int, address: str) -> None:
        self._view.gossip.admit_cluster(lineage, address)
        for meeting in list(self.by_address.values()):
            if meeting.lineage == lineage or meeting.address == address:
                self._end(meeting, is_resolved=True)
        self._update_hold()

    def _end(self, meeting: Meeting, *, is_resolved: bool) -> None:
        meeting.repeater.stop()
        if self.by_address.get(meeting.address) is meeting:
            del self.by_address[meeting.address]
        if is_resolved and self._seeds.refused_at == meeting.address:
            update_seed_history(self._identity, refused_at=self._find_blocking_address())

    def _find_blocking_address(self) -> str:
        """Return the address of the first store that keeps this node from serving, or ""."""
        return next((address for address, met in self.by_address.items() if met.must_wait), "")

    def _update_hold(self) -> None:
        """Apply the meetings to this node's readiness, and tell its other processes."""
        if self._stopped:
            return
        view = self._view
        address = self._find_blocking_address()
        self.hold_reason = ""
        if address:
            self.hold_reason = (
                f"This node has tried to join the store at {address}, which collides with its "
                "own. `dynamo status` shows the ways out."
            )
        elif self._is_primary_refused:
            self.hold_reason = f"This process waits until {host_of(view.name)} may serve."
        is_refused = bool(address) or (self.is_undecided and not view.readiness.has_started)
        me = view.gossip.swim.me
        if is_refused != me.is_refused:
            view.update_description(meta=with_refused_flag(me.meta, is_refused))
        view.readiness.update()

    def _measure_store_uptime_s(self) -> float:
        view = self._view
        now = self._identity.clock.seconds()
        uptimes_s = [
            peer.info.uptime + now - peer.hello_times[1]
            for name, peer in view.peers.by_name.items()
            if peer.info is not None and view.is_healthy(name) and view.layout.has_member(name)
            if host_of(name) != host_of(view.name) and not peer.member.is_refused
        ]
        return max([*uptimes_s, now - self._started_at if view.joined else 0.0])
