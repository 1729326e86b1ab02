"""Reads what a meeting needs to know of both stores. This changes neither of them.

The requests have no sender header, so a node answers them without having admitted this
node's cluster.
"""

from collections.abc import Sequence
from math import ceil, inf
from typing import NamedTuple

import attrs

from dynamo.errors import NotReady
from dynamo.kernel.gossip.datagram_codec import BadDatagram, decode_state, encode_state
from dynamo.kernel.gossip.swim.lineages import list_host_checksums
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.kernel.interfaces import Peer
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.merging.cluster_merge import ClusterMerger
from dynamo.kernel.model.formats.entries import RESTORED_PREFIX
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.merging.store_meeting import Store
from dynamo.kernel.model.merging.table_merge import ClusterTable
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.control_messages import LayoutRead
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.text.phrases import format_count, format_names, format_store_name, render_duration

TIMEOUT_S = 2.0


@attrs.frozen
class Party:
    """One side of a meeting."""

    store: Store
    hello: NodeInfo
    """That of its node in the meeting."""

    members: list[MemberRecord]

    running_hosts: frozenset[str] = frozenset()
    """The hosts that are up, including those that have yet to join its ring."""

    @property
    def host(self) -> str:
        """The host of its node in the meeting."""
        return host_of(self.hello.name)

    @property
    def known_hosts(self) -> frozenset[str]:
        """All names by which an operator may mean this store."""
        return self.store.names | self.running_hosts | {self.host}

    def describe(self, hellos: Sequence[NodeInfo], other: Party) -> str:
        """Return the facts by which an operator knows the store. `hellos` are its members'."""
        store = self.store
        buckets = [n for n, s in store.table.states.items() if s.exists and not s.is_system_entry]
        copies = min(self.hello.copies or 1, len(hosts_of(hello.name for hello in hellos)))
        files = format_count(ceil(sum(hello.objects for hello in hellos) / copies), "file")
        if silent := store.names.union(m.name for m in self.members) - {h.name for h in hellos}:
            files += f" (no answer from {format_names(silent)})"
        name = format_store_name(store.names, other.store.names, self.host)
        return (
            f"The store of {name} {self._describe_age()}, and has about {files}. "
            f"Its buckets: {format_names(map(repr, buckets)) or 'none'}."
        )

    def _describe_age(self) -> str:
        """Restored keys keep their timestamps, so a copy would have the age of its original."""
        stamps = [
            state.stamp
            for name, state in self.store.table.states.items()
            if name.startswith(RESTORED_PREFIX) and name != f"{RESTORED_PREFIX}{self.hello.birth}"
        ]
        if not stamps:
            return f"is {render_duration(self.store.age_s)} old"
        age = render_duration(max(0, self.hello.time - wall_ms_of(max(stamps)) / 1000))
        return f"has restored a backup of another store {age} ago"


class Encounter(NamedTuple):
    local: Party
    remote: Party

    @property
    def is_compatible(self) -> bool:
        """False if the handshake is going to reject the peer, so that no table may change."""
        return self.local.hello.partitions == self.remote.hello.partitions


async def read_encounter(
    identity: NodeIdentity, merger: ClusterMerger, state: State, peer: Peer, hello: NodeInfo
) -> Encounter:
    """Read both stores. `state` is this node's member list. Raises `DynamoError`."""
    layout = identity.layout_store.layout
    if not (identity.node_state.actor and hello.actor and layout.version and hello.layout):
        raise NotReady("One of the two nodes has not joined its own cluster yet.")
    try:
        body = await peer.exchange_state(encode_state(state), TIMEOUT_S)
        remote_state = decode_state(body, state.cluster)
    except BadDatagram as error:
        raise NotReady(f"{hello.name} has sent an invalid member list: {error.reason}.") from None
    remote_layout = (await peer.call(LayoutRead())).layout
    local_table, remote_table = await merger.read_tables(peer, hello)
    return Encounter(
        _make_party(local_table, identity.info(), state, layout),
        _make_party(remote_table, hello, remote_state, remote_layout),
    )


def _make_party(table: ClusterTable, hello: NodeInfo, state: State, layout: Layout) -> Party:
    members = [member for member in state.members if layout.may_hold_data(member.name)]
    outsiders = (member for member in state.members if not layout.may_hold_data(member.name))
    hosts = frozenset(state.hosts).difference(list_host_checksums(outsiders))
    oldest_stamp = table.seniority[0]
    age_s = 0.0 if oldest_stamp == inf else hello.time - wall_ms_of(int(oldest_stamp)) / 1000
    names = frozenset(layout.hosts)
    live_names = names & {member.name for member in members if member.liveness is Liveness.ALIVE}
    store = Store(table, hosts, age_s, names=names, live_names=live_names)
    running_hosts = frozenset(host_of(member.name) for member in state.members if member.is_running)
    return Party(store, hello, members, running_hosts)
