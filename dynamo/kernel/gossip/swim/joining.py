"""Cluster discovery at startup, periodic push-pull, and reconnection after partitions.

A starting node exchanges full state (push-pull) with its seeds and remembered members until one
responds, and an empty one goes on until it has a cluster or all seeds have responded
(`dynamo.kernel.membership.founding`). Later it does so periodically with a random member, which
repairs missed gossip.

It also retries dead or stopped members and unresponsive seeds indefinitely, at a low rate. That
heals partitions of any duration, and finds a member that returns empty while its seeds are down.

A host's secondary processes use its primary as their only seed, and wait for its invitation
(`MemberRecord.invited_process_count`). So they never form a cluster of their own.
"""

from collections.abc import Iterable, Mapping

import attrs

from dynamo.common.bounds import backoff
from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.effects import OperatorNotice, StartPushPull
from dynamo.kernel.gossip.swim.introductions import MemberVerifier
from dynamo.kernel.gossip.swim.lineages import LineageAllowlist
from dynamo.kernel.gossip.swim.liveness_rules import LivenessRules
from dynamo.kernel.gossip.swim.member import (
    Liveness,
    MemberId,
    MemberRecord,
    Update,
    validation_error,
)
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.probing import Prober
from dynamo.kernel.gossip.swim.refutation import Refutation
from dynamo.kernel.gossip.swim.remembered import RememberedMembers
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.hosts import host_of, is_first, process_index_of

JOIN_BACKOFF_MAX = 4
"""The wait between two attempts to join grows up to this many times `seed_interval`."""

SEEDS_AT_ONCE = 3
"""Number of seed or member addresses contacted per join attempt."""


MERGE_SEEDS_MAX = 16
"""Number of seeds contacted at once to learn whether they belong to another cluster."""


def exchange_interval_scale(member_count: int) -> int:
    """Return the factor by which the exchange interval grows with the cluster.

    Above 32 members it is ceil(log2 n - 5) + 1. So the number of exchanges in the whole cluster
    grows more slowly than the cluster.
    """
    return max(1, (member_count - 1).bit_length() - 4)


@attrs.define(eq=False, repr=False)
class Joiner:
    """Decides when and with whom to exchange full membership state."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _liveness: LivenessRules
    _refutation: Refutation
    _prober: Prober
    _verifier: MemberVerifier
    _lineages: LineageAllowlist
    _seeds: dict[str, str] = attrs.field(factory=dict)
    """The seeds' addresses, each with the name of the member that answered there, or ""."""
    _has_all_seeds: bool = True
    """False while the host name of a seed is unresolved."""
    _join_delay_s: float = 0.0
    """Seconds until the next attempt to join."""
    _last_attempt_at: dict[str, float] = attrs.field(factory=dict)
    """Last reconnect attempt, by name of a down member or by address of an unresponsive seed."""
    _unknown_sender_at: float = float("-inf")
    """When this node last started a push-pull with an unknown sender, for rate limiting."""
    _admitted_at: str = ""
    """The address of the node through which this one has last admitted another cluster."""
    _is_new: bool = False
    """True if this node has started with an empty disk."""
    joined: bool = False
    """True once this node has joined or bootstrapped a cluster."""

    def start(self, seeds: Iterable[str], remembered: RememberedMembers, is_complete: bool) -> None:
        """Start cluster discovery, or bootstrap a new cluster if there is nobody to contact."""
        local = self._local
        self._join_delay_s = local.settings.seed_interval
        self._is_new = not local.has_claimed_name
        self._seeds = {seed: "" for seed in seeds if seed != local.me.address}
        self._has_all_seeds = is_complete
        for member in remembered.presumed_down:
            self._liveness.restore_member(member)
        self._table.remembered.update((member.name, member) for member in remembered.presumed_up)
        if local.has_claimed_name:
            self._refutation.claim_name()
        if self._table.remembered:
            local.schedule((self._restore_persisted_members,), local.settings.remembered_timeout)
        self._bootstrap_if_alone()
        if not self.joined:
            self._attempt_join()
        if self._table.remembered:  # They would end the search before a new seed was tried.
            self.contact_merge_seeds()
        # Nodes that start together should not exchange their states in step.
        jitter = local.rng.uniform(0.5, 1)
        local.schedule((self._start_exchange,), jitter * local.settings.exchange_interval)
        local.schedule((self._reconnect,), jitter * local.settings.reconnect_interval)

    def update_seeds(self, seeds: Iterable[str], is_complete: bool) -> None:
        """Replace the seed list, and contact a few of the new seeds immediately."""
        local = self._local
        old_seeds = self._seeds
        self._seeds = {seed: old_seeds.get(seed, "") for seed in seeds if seed != local.me.address}
        self._has_all_seeds = is_complete
        new_seeds = [seed for seed in self._seeds if seed not in old_seeds]
        for address in local.rng.sample(new_seeds, min(SEEDS_AT_ONCE, len(new_seeds))):
            local.effects.append(StartPushPull(address))
        self._bootstrap_if_alone()

    @property
    def seeds(self) -> Mapping[str, str]:
        return self._seeds

    def contact_merge_seeds(self) -> None:
        """Contact the seeds that may belong to another cluster."""
        local = self._local
        exchanges = [StartPushPull(seed) for seed in self._seeds if self.is_merge_seed(seed)]
        for exchange in exchanges[:MERGE_SEEDS_MAX] if local.me.lineage else ():
            if exchange not in local.effects:
                local.effects.append(exchange)

    def admit_cluster(self, lineage: int, address: str) -> None:
        """Accept the members of a lineage, and exchange members with its node at `address`."""
        self._lineages.admit(lineage)
        self._admitted_at = address
        self._local.effects.append(StartPushPull(address))

    def refuse_node(self, address: str) -> None:
        """Declare a node dead that was met while it was empty, and has joined another cluster."""
        for entry in [entry for entry in self._table if entry.member.address == address]:
            if not entry.member.layout:
                self._liveness.end_incarnation(entry, "it has joined another cluster")

    def asks_to_join(self, address: str | None) -> bool:
        """Return `State.is_to_seed` for the node at an address."""
        is_empty = not self._local.me.lineage
        return address == self._admitted_at or (is_empty and self.is_merge_seed(address))

    def stop(self) -> None:
        for callback in (self._attempt_join, self._start_exchange, self._reconnect):
            self._local.timers.cancel((callback,))

    def _attempt_join(self) -> None:
        """Start a push-pull with a few seeds or known members, and schedule the next join
        attempt."""
        local = self._local
        if self.joined:
            self._contact_silent_seeds()
            return
        addresses = dict.fromkeys(self._seeds)
        addresses |= dict.fromkeys(m.address for m in self._table.remembered.values())
        addresses |= dict.fromkeys(e.member.address for e in self._table if e.member.is_running)
        addresses.pop(local.me.address, None)
        for address in local.rng.sample(list(addresses), min(SEEDS_AT_ONCE, len(addresses))):
            local.effects.append(StartPushPull(address))
        local.schedule((self._attempt_join,), self._join_delay_s * local.rng.uniform(0.75, 1))
        # No backoff while this node's name is contested, or if the seed is the local primary.
        if not self._refutation.is_contested and is_first(local.me.name):
            self._join_delay_s = backoff(
                1, self._join_delay_s, JOIN_BACKOFF_MAX * local.settings.seed_interval
            )

    def _contact_silent_seeds(self) -> None:
        """Keep asking the seeds that no running member accounts for, until there is a cluster."""
        local = self._local
        running = [entry.member for entry in self._table if entry.member.is_running]
        if any(member.lineage or member.layout for member in (local.me, *running)):
            return
        addresses = {member.address for member in running}
        seeds = [s for s, name in self._seeds.items() if self._is_down(name) and s not in addresses]
        if len(seeds) > MERGE_SEEDS_MAX:
            seeds = local.rng.sample(seeds, MERGE_SEEDS_MAX)
        local.effects.extend(map(StartPushPull, seeds))
        local.schedule((self._attempt_join,), local.settings.seed_interval)

    def handle_exchange(self, remote: State, peer_address: str | None) -> None:
        """Merge a peer's full state. `peer_address` is the address contacted, or None if the peer
        initiated."""
        local = self._local
        if remote.cluster != local.cluster:
            local.increment_counter("other_cluster")
            local.effects.append(
                OperatorNotice("other_cluster", remote.origin.name, remote.cluster)
            )
            return
        if (remote.origin.name, remote.origin.identity) == (local.me.name, local.me.identity):
            addresses = {m.address for m in remote.members if m.name == local.me.name}
            if addresses - {local.me.address}:
                # Another process runs on a copy of this node's data directory.
                self._merge_state(remote, peer_address)
            elif peer_address is not None:
                # The seed at this address is this node itself, so it cannot help to find the
                # cluster.
                self._seeds.pop(peer_address, None)
                self._bootstrap_if_alone()
            return
        if _is_uninvited(local.origin, remote.members) or _is_uninvited(remote.origin, [local.me]):
            return
        if self._is_unjoined_sibling(remote) or not self._admit_peer(remote, peer_address):
            return
        # A peer without a layout is new, and may not have heard of the name's holder.
        is_informed = remote.sender is not None and remote.sender.layout > 0
        # Without a secret, second-hand reports about the name's holder may not be trusted yet.
        holder = next((m for m in remote.members if m.name == local.me.name), None)
        is_name_free = is_informed if holder is None else not holder.is_running
        self._refutation.is_contested = self._refutation.is_contested and not is_name_free
        self._merge_state(remote, peer_address)
        if peer_address is not None and not local.stopped:
            self._handle_response(remote.origin, peer_address)
        if not self.joined and local.has_claimed_name and not local.stopped:
            self.joined = True
            self._contact_silent_seeds()
        is_outranked = holder is not None and holder.claim > local.me.claim
        if local.has_claimed_name and local.me.layout and is_informed and not is_outranked:
            self._refutation.may_replace = False

    def is_merge_seed(self, address: str | None) -> bool:
        """Return True for a seed whose address has never belonged to this node's cluster."""
        return address in self._seeds and address not in self._local.addresses

    def _admit_peer(self, remote: State, peer_address: str | None) -> bool:
        """Return True if the peer belongs to this cluster, or to one that merges with it."""
        local = self._local
        sender = remote.sender
        if not self._lineages.admit_state(remote, is_seed=self.is_merge_seed(peer_address)):
            return False
        self._lineages.is_seeking = False
        if (
            peer_address in self._seeds
            and sender is not None
            and sender.lineage == local.me.lineage != 0
        ):
            local.remember_address(peer_address)
        return True

    def _start_exchange(self) -> None:
        """Start a full exchange with a random live member."""
        local = self._local
        running_count = self._table.running_count
        scale = exchange_interval_scale(running_count)
        if not is_first(local.me.name):
            # Secondary processes exchange less often, so per-process cost does not grow with their
            # number.
            scale = max(scale, 2 * running_count // self._table.count_running_hosts(local.me.name))
        interval_s = local.settings.exchange_interval * scale
        local.schedule((self._start_exchange,), interval_s * local.rng.uniform(0.9, 1.1))
        for entry in self._table.sample(1, lambda e: e.member.liveness is Liveness.ALIVE):
            self._push_pull(entry)

    def _reconnect(self) -> None:
        """Contact one dead or stopped member or unresponsive seed, in round-robin order."""
        local = self._local
        local.schedule((self._reconnect,), local.settings.reconnect_interval)
        down_members = {e.member.name: e for e in self._table if self._should_reconnect(e.member)}
        seeds = [seed for seed, name in self._seeds.items() if self._is_down(name)]
        candidates = [*down_members, *seeds]
        if not candidates:
            return
        # Members that lost the same peers should not all try the same one first.
        local.rng.shuffle(candidates)
        target = min(
            candidates, key=lambda candidate: self._last_attempt_at.get(candidate, float("-inf"))
        )
        self._last_attempt_at = {
            candidate: attempted_at
            for candidate, attempted_at in self._last_attempt_at.items()
            if candidate in down_members or candidate in seeds
        }
        self._last_attempt_at[target] = local.now
        if target in down_members:
            self._prober.ping(down_members[target])
            self._push_pull(down_members[target])
        else:
            local.effects.append(StartPushPull(target))

    def _restore_persisted_members(self) -> None:
        """Add persisted members that no peer has reported since startup, as suspects if they were
        up."""
        for _, member in sorted(self._table.remembered.items()):
            self._liveness.restore_member(member)

    def sync_with_sender(self, origin: MemberId, sender: str) -> None:
        """Start a push-pull with an unknown member or incarnation, at most once per
        `seed_interval`."""
        if self._local.now - self._unknown_sender_at >= self._local.settings.seed_interval:
            self._unknown_sender_at = self._local.now
            self._local.effects.append(StartPushPull(sender, origin.name))

    def _is_unjoined_sibling(self, remote: State) -> bool:
        """Return True if the peer is another new process of this host that has not joined either.

        Both may already have claimed their names after gossip about their predecessors.
        """
        me = self._local.me.name
        peer = remote.origin.name
        if self.joined or not self._is_new or host_of(peer) != host_of(me):
            return False
        has_layout = any(member.name == peer and member.layout for member in remote.members)
        return not has_layout and (is_first(me) or not _is_invited(me, remote.members))

    def _push_pull(self, entry: MemberEntry) -> None:
        self._local.effects.append(StartPushPull(entry.member.address, entry.member.name))

    def _should_reconnect(self, member: MemberRecord) -> bool:
        """Return True for a dead or stopped member, unless this node now uses its address."""
        may_return = not member.is_running and not member.has_left
        return may_return and member.address != self._local.me.address

    def _is_down(self, name: str) -> bool:
        entry = self._table.get(name)
        return entry is None or not entry.member.is_running

    def _merge_state(self, remote: State, peer_address: str | None) -> None:
        cause = f"told by {remote.origin.name}"
        is_trusted = self._local.skips_verification
        # If this node chose to ask this peer, it believes what the peer says of itself.
        is_known_peer = (
            not is_trusted and peer_address is not None and self._is_known_address(peer_address)
        )
        is_member = is_known_peer or self._verifier.is_known_member(remote.origin)

        def admit_record(member: MemberRecord) -> bool:
            is_self_report = member.name == remote.origin.name
            if is_self_report and (is_known_peer or member.address == peer_address):
                return True  # The peer has just answered at this address.
            update = Update(member, remote.origin.name)
            is_response = is_member and peer_address is not None
            return (is_self_report or is_member) and self._verifier.admit_or_challenge(
                update,
                cause,
                from_member=is_member,
                is_response=is_response,
                may_use_tcp=is_self_report or is_response,
            )

        for member in remote.members:
            if self._local.stopped:
                return
            if validation_error(member):
                self._local.increment_counter("bad_member")
            elif is_trusted or admit_record(member):
                self._verifier.apply_update(
                    Update(member, remote.origin.name), cause, exchange=True
                )

    def _is_known_address(self, address: str) -> bool:
        """Return True if the address belongs to a seed, or to a current or persisted member."""
        if address in self._seeds:
            return True
        members = [*self._table.remembered.values(), *(entry.member for entry in self._table)]
        return any(member.address == address for member in members)

    def _handle_response(self, origin: MemberId, peer_address: str) -> None:
        local = self._local
        entry = self._table.get(origin.name)
        if entry is not None and entry.member.identity == origin.identity:
            self._prober.record_probe_response(entry)
        if peer_address in self._seeds:
            self._seeds[peer_address] = origin.name
        if self._refutation.is_contested:
            self._join_delay_s = local.settings.seed_interval
        # The peer's state named no live holder of this node's name, so the name can be claimed.
        elif not local.has_claimed_name:
            self._refutation.claim_name()
            local.effects.append(StartPushPull(peer_address, origin.name))

    def _bootstrap_if_alone(self) -> None:
        """Bootstrap a cluster if there is no other seed and no known member that could return."""
        is_alone = all(entry.member.has_left for entry in self._table)
        if (
            self._has_all_seeds
            and not self._seeds
            and not self._table.remembered
            and is_alone
            and is_first(self._local.me.name)
        ):
            if not self._local.has_claimed_name:
                self._refutation.claim_name()
            self.joined = True
            self._lineages.is_seeking = False


def _is_uninvited(node: MemberId, records: Iterable[MemberRecord]) -> bool:
    """Return True for a new secondary process that its host's primary has not invited yet."""
    return not (node.incarnation or is_first(node.name) or _is_invited(node.name, records))


def _is_invited(name: str, records: Iterable[MemberRecord]) -> bool:
    host = host_of(name)
    index = process_index_of(name)
    return any(record.name == host and index < record.invited_process_count for record in records)
