"""Failure detection probes (SWIM §3.1, §4.3; Lifeguard §IV-A).

If a ping gets no ack within `probe_timeout`, relays ("helpers") ping the target, and peer HTTP is
tried in parallel. At `probe_deadline` the target becomes suspect. If even the relays' nacks are
missing, the fault may be local. Both times are extended while the whole cluster is busy.

A node that learns of a suspicion may probe the suspect immediately, which speeds up both refutation
and confirmation.

Members on one host often fail together. Relays are therefore chosen from other hosts, a failed
probe triggers probes of the target's whole host, and only primary processes probe at the full rate.
"""

from typing import Literal

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import OperatorNotice, ProbeByStream, StartPushPull
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import Liveness, MemberId, MemberRecord
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.messages import Ping, PingRequest
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.hosts import host_of, is_first

PROBES_MAX = 64
"""Maximum number of concurrent probes."""

SECONDARY_SLOWDOWN_MIN = 4
"""Minimum factor by which a host's secondary processes probe less often than its primary."""

REFUSED_SHARE = 0.25
"""Fraction of the indirect probe timeout that remains after a refused TCP connection."""

ProbeOutcome = Literal["answered", "refused", "failed", "other"]
"""Result of a probe over TCP:

- `answered`: the member answered.
- `refused`: nothing listens at the address.
- `failed`: there was no answer.
- `other`: another node answered at the address.
"""


@attrs.define
class Probe:
    member: MemberRecord
    number: int
    started_at: float
    relays: frozenset[str] = frozenset()
    """The members asked to probe the target indirectly."""
    silent_relays: set[str] = attrs.field(factory=set)
    """Relays that have sent neither an ack nor a nack."""
    refused: bool = False
    """True if the target's port refused a TCP connection."""


@attrs.define(eq=False, repr=False)
class Prober:
    """Schedules this node's probes and handles their results."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _probes: dict[int, Probe] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self._liveness.on_suspected = self.confirm_suspicion

    def start(self) -> None:
        """Schedule the first probe with jitter, to desynchronize nodes that start together."""
        delay_s = self._local.rng.uniform(0, self._local.settings.probe_interval)
        self._local.schedule((self.probe_next,), delay_s)

    def probe_next(self) -> None:
        """Probe the next member in the probe order, and schedule the probe after it."""
        local = self._local
        interval = local.settings.probe_interval
        if not is_first(local.me.name):
            interval *= max(
                SECONDARY_SLOWDOWN_MIN, 1 + len(self._table.running_on_same_host(local.me.name))
            )
        local.schedule((self.probe_next,), local.awareness.scale(interval))
        # A primary process continues until it has probed a member on another host.
        watches_hosts = (
            is_first(local.me.name) and self._table.count_running_hosts(local.me.name) > 1
        )
        while (entry := self._table.next_probe_target()) is not None:
            self.probe(entry)
            if not watches_hosts or host_of(entry.member.name) != local.me.name:
                return

    def probe(self, entry: MemberEntry) -> None:
        """Ping a member, unless a probe of it is running."""
        local = self._local
        member = entry.member
        is_probing = any(probe.member.name == member.name for probe in self._probes.values())
        if is_probing or len(self._probes) >= PROBES_MAX:
            return
        number = local.rng.getrandbits(32)
        self._probes[number] = Probe(member, number, local.now)
        entry.probed_at = local.now
        scale = local.awareness.scale
        local.schedule((self._probe_indirectly, number), scale(local.settings.probe_timeout))
        local.schedule((self._fail_probe, number), scale(local.settings.probe_deadline))
        self.ping(entry, number)

    def ping(self, entry: MemberEntry, number: int = 0) -> None:
        """Send a ping. Number 0 is not a probe; it only prompts a "dead" member to refute."""
        member = entry.member
        message = Ping(self._local.origin, number, member.name, member.identity)
        self._disseminator.send(member.address, message, entry)

    def confirm_suspicion(self, entry: MemberEntry) -> None:
        """Probe a suspect with a probability that yields enough confirmations across the
        cluster."""
        settings = self._local.settings
        me = self._local.me.name
        if not is_first(me):
            return  # A host confirms only once.
        # On average, 2 * `confirmations` hosts decide to probe the suspect.
        probability = 2 * settings.confirmations / self._table.count_running_hosts(me)
        if settings.lifeguard and self._local.rng.random() < probability:
            self.probe(entry)

    def probe_soon(self, entry: MemberEntry) -> None:
        """Probe a member ahead of schedule, unless it was probed within the last
        `probe_interval`."""
        if self._local.now - entry.probed_at >= self._local.settings.probe_interval:
            self.probe(entry)

    def record_probe_response(self, entry: MemberEntry) -> None:
        """Record a response from a member, and end its probes. If marked dead, prompt it to
        refute."""
        entry.responded_at = self._local.now
        for probe in list(self._probes.values()):
            if probe.member.name == entry.member.name:
                self._finish_probe(probe)
        is_quiet = self._local.now - entry.notified_at >= self._local.settings.gossip_interval
        if not entry.member.is_running and is_quiet:
            entry.notified_at = self._local.now
            self.ping(entry)

    def _probe_indirectly(self, number: int) -> None:
        """Start indirect and TCP probes after a direct ping has timed out."""
        probe = self._probes[number]
        local = self._local
        member = probe.member
        settings = local.settings
        timeout = local.awareness.scale(settings.probe_deadline - settings.probe_timeout)
        load_deadline = (
            probe.started_at
            + local.silence_grace_s * settings.probe_timeout / settings.probe_deadline
        )
        if load_deadline > local.now:
            local.timers.set((self._probe_indirectly, number), load_deadline)
            local.timers.set((self._fail_probe, number), load_deadline + timeout)
            return
        relays = self.choose_relays(member.name)
        probe.relays = frozenset(entry.member.name for entry in relays)
        probe.silent_relays = set(probe.relays)
        request = PingRequest(
            local.origin,
            number,
            member.name,
            member.identity,
            member.address,
            max(1, int(1000 * timeout)),
        )
        for entry in relays:
            self._disseminator.send(entry.member.address, request, entry)
        if settings.stream_probe and settings.lifeguard:
            local.effects.append(ProbeByStream(member, number))

    def choose_relays(self, target: str) -> list[MemberEntry]:
        """Choose relays on hosts other than this one and the target's, or else on this host."""
        me = self._local.me.name
        count = self._local.settings.indirect_probes
        hosts = (host_of(me), host_of(target))
        remote_relays = self._table.sample(
            count,
            lambda e: e.member.liveness is Liveness.ALIVE and host_of(e.member.name) not in hosts,
        )
        same_host = [e for e in self._table.running_on_same_host(me) if e.member.name != target]
        return [*remote_relays, *(e for e in same_host if e.member.liveness is Liveness.ALIVE)][
            :count
        ]

    def handle_ack(self, origin: MemberId, number: int) -> bool:
        """Handle an ack. Return False if it belongs to no probe of this node."""
        probe = self._probes.get(number)
        if probe is None:
            return False
        entry = self._table.get(probe.member.name)
        # A relay forwards the target's ack under its own name.
        if origin.name in probe.relays:
            self._record_success(probe)
        elif (origin.name, origin.identity) == (probe.member.name, probe.member.identity):
            if entry is not None:
                entry.is_udp_blocked = False
            self._record_success(probe)
        else:
            self._handle_wrong_responder(probe, origin.name)
        return True

    def handle_nack(self, origin: MemberId, number: int) -> None:
        """Record that a relay is reachable, although the target has not responded to it."""
        probe = self._probes.get(number)
        if probe is not None:
            probe.silent_relays.discard(origin.name)

    def handle_tcp_outcome(self, number: int, outcome: ProbeOutcome) -> None:
        """Handle the outcome of a probe over TCP."""
        probe = self._probes.get(number)
        if probe is None:
            return
        if outcome == "answered":
            self._handle_udp_blocked(probe)
            self._record_success(probe)
        elif outcome == "refused":
            settings = self._local.settings
            local = self._local
            # Still wait briefly for the relays, in case only this node is refused.
            remaining_s = REFUSED_SHARE * (settings.probe_deadline - settings.probe_timeout)
            probe.refused = True
            local.timers.set_earlier((self._fail_probe, number), local.now + remaining_s)
        elif outcome == "other":
            self._handle_wrong_responder(probe, "another member")

    def _fail_probe(self, number: int) -> None:
        """Suspect the target, because no answer came before the deadline."""
        probe = self._probes[number]
        load_deadline = probe.started_at + self._local.silence_grace_s
        if load_deadline > self._local.now and not probe.refused:
            self._local.timers.set((self._fail_probe, number), load_deadline)
            return
        self._finish_probe(probe)
        # Missing nacks suggest that this node is partitioned, unless a TCP reset reached it.
        if not probe.refused:
            self._local.awareness.change_by(len(probe.silent_relays) if probe.relays else 1)
        entry = self._table.get(probe.member.name)
        if entry and entry.member.claim == probe.member.claim and entry.member.is_running:
            self._local.increment_counter("probes_failed")
            self._liveness.suspect(entry, refused=probe.refused)
            for sibling in self._table.running_on_same_host(entry.member.name):
                self.probe_soon(sibling)

    def _handle_udp_blocked(self, probe: Probe) -> None:
        """Exchange the full state over TCP, because datagrams do not reach the member."""
        entry = self._table.get(probe.member.name)
        if entry is None:
            return
        if not entry.is_udp_blocked:
            entry.is_udp_blocked = True
            self._local.effects.append(OperatorNotice("udp_blocked", probe.member.name))
        self._local.effects.append(StartPushPull(probe.member.address, probe.member.name))

    def _handle_wrong_responder(self, probe: Probe, name: str) -> None:
        self._finish_probe(probe)
        entry = self._table.get(probe.member.name)
        if entry is not None and entry.member.claim == probe.member.claim:
            self._liveness.end_incarnation(entry, f"its address answers as {name}")

    def _record_success(self, probe: Probe) -> None:
        self._finish_probe(probe)
        self._local.awareness.change_by(-1)
        entry = self._table.get(probe.member.name)
        if entry is not None and entry.member.identity == probe.member.identity:
            entry.responded_at = self._local.now

    def _finish_probe(self, probe: Probe) -> None:
        self._probes.pop(probe.number, None)
        self._local.timers.cancel((self._probe_indirectly, probe.number))
        self._local.timers.cancel((self._fail_probe, probe.number))
