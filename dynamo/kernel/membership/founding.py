"""Keeps empty nodes from founding a second store beside their own.

An empty node founds a cluster only when every one of its seeds has answered, and none has a store.
A seed that is silent may have one. Two empty nodes cannot tell a first start from a growth or from
missing volumes, and a store of their own would answer 404 for the files that exist.

A seed has answered while it is a running member with which a handshake has succeeded. That
handshake brings its layout, if it has one, and the node then joins instead. For a join, one seed is
enough. A node may not reach itself under the name that it has among the seeds, as behind NAT or
with a loopback address in /etc/hosts. So its peers tell it which of their seeds it has answered.

The seeds of a seed count too, so each node reports its silent ones in its `hello`. Only a node
without seeds waits for nobody: its operator has made it the first.

A node that remembers a store waits for it, whoever answers. It keeps the empty nodes that it meets
from founding one too, because they would take it in.

A node that waits takes no actor id. So it casts no vote, no other node makes it a founder, and it
still recognizes a lost disk when its cluster turns up, however often it has restarted.
"""

from collections.abc import Collection

import attrs

from dynamo.kernel.gossip.seeds import SeedResolver, SeedResponses
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.wire.node_info import NodeInfo, SilentSeed
from dynamo.text.phrases import format_names

_AWAITS_CLUSTER = (
    "{name} has cluster.join_only, so it waits for a node of an existing cluster. Start a node "
    "that has the data. To create a new, empty cluster instead, set cluster.join_only to false on "
    "one node, and restart it."
)
_AWAITS_STORE = (
    "{name} has had a store, but {data_dir} is empty. If its disk is not mounted, stop {name}, and "
    "mount it. Otherwise start a node that has the data, and {name} rejoins. Only if no node has "
    "data, and you want a new, empty store, delete {file}, and restart {name}. Do the same on each "
    "node that says this."
)
_AWAITS_PEERS = (
    "{name} is empty, and its seeds lead only to itself, so it waits for a node that it has met "
    "before: {hosts}. Start one, or correct cluster.seeds. Only if no other node has data, empty "
    "cluster.seeds instead, and restart {name}."
)


@attrs.frozen
class FoundingGuard:
    """Decides whether this node may take part in founding a cluster."""

    _identity: NodeIdentity
    _swim: SwimMachine
    _seeds: SeedResolver
    _peers: PeerTable

    @property
    def _has_store(self) -> bool:
        return self._identity.layout_store.layout.version > 0

    @property
    def _is_join_only(self) -> bool:
        return self._identity.config.cluster.join_only

    @property
    def must_wait(self) -> bool:
        """True while only a member of an existing cluster can start this node."""
        has_had_store = self._identity.config.earlier_store is not None
        return has_had_store or self._is_join_only or bool(self._find_silent_seeds())

    @property
    def founds_alone(self) -> bool:
        """True if this node has no seeds, and the other empty nodes wait for theirs."""
        return not self._has_seeds and bool(self._find_reported_seeds())

    @property
    def _has_seeds(self) -> bool:
        return bool(self._swim.seeds or self._seeds.unresolved)

    def list_silent_seeds(self) -> tuple[SilentSeed, ...]:
        """Return this node's own seeds that have not answered. None counts once it has a store."""
        if self._has_store:
            return ()
        aliases = {seed for hello in self._list_hellos() for seed in hello.requester_seeds}
        return tuple(
            SilentSeed(seed, addresses)
            for seed, (names, addresses) in self._match_responses().items()
            # The peer may know fewer addresses of that name than this node does.
            if addresses and not (seed in aliases and len(addresses) == 1 and not names)
        )

    def list_seeds_of(self, name: str) -> tuple[str, ...]:
        """Return the seeds that lead to one node alone. Only empty nodes need to know."""
        if self._has_store:
            return ()
        seeds = self._match_responses()
        return tuple(seed for seed in seeds if seeds[seed] == SeedResponses(frozenset([name]), ()))

    def _match_responses(self) -> dict[str, SeedResponses]:
        peers = {n: p for n, p in self._peers.by_name.items() if p.health.has_handshake}
        other_seeds = self._swim.seeds
        responders = {a: self._peers.name for a in self._seeds.addresses if a not in other_seeds}
        responders |= {address: name for address, name in other_seeds.items() if name in peers}
        responders |= {peer.member.address: name for name, peer in peers.items()}
        return self._seeds.match_responses(responders)

    def _list_hellos(self) -> list[NodeInfo]:
        peers = self._peers.by_name.values()
        return [peer.info for peer in peers if peer.info is not None and peer.health.has_handshake]

    def describe_wait(self) -> str:
        """Return why this node founds no cluster, or "" if it may, or has met an existing one."""
        has_met_cluster = any(
            peer.problem or (peer.is_running and peer.member.layout)
            for peer in self._peers.by_name.values()
        )
        if self._has_store or has_met_cluster:
            return ""
        name = host_of(self._peers.name)
        seeds = self._find_silent_seeds()
        sentences = [_describe_silence(seeds)] if seeds else []
        config = self._identity.config
        if file := config.earlier_store:
            data_dir = config.node.metadata_dir or config.node.data_dir
            sentences.append(_AWAITS_STORE.format(name=name, data_dir=data_dir, file=file))
        elif self._is_join_only:
            sentences.append(_AWAITS_CLUSTER.format(name=name))
        elif seeds:
            listers = format_names({host for hosts in seeds.values() for host in hosts})
            sentences.append(
                f"{name} is empty, and creates a new cluster only when all seeds have answered, "
                "because a silent one may have the data. Start each silent seed. Only if it has no "
                "data, take it off cluster.seeds instead, and restart the nodes that list it: "
                f"{listers}."
            )
        elif not (self._has_seeds or self._swim.joined) and (hosts := self._list_other_hosts()):
            sentences.append(_AWAITS_PEERS.format(name=name, hosts=format_names(hosts)))
        return " ".join(sentences)

    def _list_other_hosts(self) -> set[str]:
        return set(map(host_of, self._peers.by_name)) - {host_of(self._peers.name)}

    def _find_silent_seeds(self) -> dict[SilentSeed, set[str]]:
        """Return the seeds for which this node waits, each with the hosts that list it."""
        if self._has_store or not self._has_seeds:
            return {}
        seeds = self._find_reported_seeds()
        for seed in self.list_silent_seeds():
            seeds.setdefault(seed, set()).add(host_of(self._peers.name))
        return seeds

    def _find_reported_seeds(self) -> dict[SilentSeed, set[str]]:
        """Return the peers' silent seeds, except those that have answered this node."""
        hellos = self._list_hellos()
        known_addresses = {self._swim.me.address, *(hello.cluster for hello in hellos)}
        seeds: dict[SilentSeed, set[str]] = {}
        for hello in hellos:
            for silent in hello.silent_seeds:
                if silent.seed not in known_addresses:
                    seeds.setdefault(silent, set()).add(host_of(hello.name))
        return seeds


def _describe_silence(seeds: Collection[SilentSeed]) -> str:
    names = format_names(map(_describe_seed, seeds))
    subject = f"The seed {names} has" if len(seeds) == 1 else f"The seeds {names} have"
    return f"{subject} not answered."


def _describe_seed(silent: SilentSeed) -> str:
    if silent.addresses == (silent.seed,):
        return silent.seed
    return f"{silent.seed} (at {', '.join(silent.addresses)})"
