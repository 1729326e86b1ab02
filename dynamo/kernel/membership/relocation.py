"""Keeps a copied data directory away from its original cluster if its seeds point elsewhere.

A directory remembers the addresses of its members. At a new address and with new seeds that name
none of them, it is either a copy for another cluster, or its cluster has moved too. It is *held*,
without gossip or requests, until a seed shows which. `hello` changes nothing on the peer.
"""

from collections.abc import Iterable
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred, gatherResults

from dynamo.errors import DynamoError
from dynamo.kernel.gossip.seeds import SeedResolver
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.peer_table import Dialer
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger
from dynamo.runtime.repeater import Repeater

SEED_NAMES_ROW = b"seed names"
"""The `meta` key for the host names among the seeds with which the directory last gossiped."""

POLL_S = 1.0
TIMEOUT_S = 2.0
ADDRESSES_MAX = 64
"""The most seeds, and the most former addresses, that one poll contacts."""

log = make_logger()


class RelocationHost(Protocol):
    """The node that may be held. `NodeGossipHost` implements it."""

    def begin_gossip(self) -> None:
        """Contact the seeds and the remembered members."""


@attrs.define(eq=False, repr=False)
class RelocationGuard:
    """Decides when a starting node may gossip."""

    _identity: NodeIdentity
    _seeds: SeedResolver
    _dialer: Dialer
    _host: RelocationHost

    hold_reason: str = attrs.field(default="", init=False)
    """Why this node is held and what to do, or ""."""

    _former_addresses: list[str] = attrs.field(init=False)
    """The last known addresses of the other hosts."""

    _seed_names: list[str] = attrs.field(init=False)
    _former_seed_names: list[str] = attrs.field(init=False)
    _poller: Repeater = attrs.field(init=False)
    _stopped: bool = False

    def __attrs_post_init__(self) -> None:
        identity = self._identity
        self._poller = Repeater(identity.clock, self._poll)
        self._seed_names = sorted(self._seeds.unresolved)
        stored_names = read_optional_fact(identity.node_state.engine.view(), SEED_NAMES_ROW)
        self._former_seed_names = stored_names.decode().split()
        other_hosts = set(identity.layout_store.layout.hosts) - {host_of(identity.config.node.name)}
        members = identity.node_state.saved_members
        self._former_addresses = [m.address for m in members if m.name in other_hosts]
        if self._former_addresses and self._has_moved() and self._has_only_new_seeds():
            self.hold_reason = (
                f"{identity.config.node.data_dir} was copied or moved to a new address, and "
                "cluster.seeds names none of its members, so this node waits. To rejoin the "
                f"original cluster, add a member such as {self._former_addresses[0]} to "
                "cluster.seeds, and restart this node. If all nodes have moved, start the others. "
                "For a separate cluster, block the network to the original one, and start the "
                "other copies, or restart this one without seeds."
            )

    def start(self) -> None:
        if self.hold_reason:
            log.warn("{why}", why=self.hold_reason)
            self._poller.wake()
        else:
            self._release()

    def stop(self) -> None:
        self._stopped = True
        self._poller.stop()

    def _has_moved(self) -> bool:
        addresses = self._identity.node_state.addresses
        return bool(addresses) and str(self._identity.config.advertise.cluster) not in addresses

    def _has_only_new_seeds(self) -> bool:
        if not is_first(self._identity.config.node.name):
            return True  # Its seed is its primary, whose decision it follows.
        seeds = {*self._seeds.addresses, *self._seeds.unresolved}
        seeds.discard(str(self._identity.config.advertise.cluster))
        known_seeds = {*self._identity.node_state.addresses, *self._former_addresses}
        has_former_name = not set(self._seed_names).isdisjoint(self._former_seed_names)
        return bool(seeds) and seeds.isdisjoint(known_seeds) and not has_former_name

    async def _poll(self) -> float | None:
        if self._has_only_new_seeds() and not await self._check_seeds():
            return POLL_S
        if not self._stopped:
            log.info("A seed belongs to the cluster of this data directory, so this node joins it.")
            self._release()
        return None

    async def _check_seeds(self) -> bool:
        """Return True if a seed is a running member, or the whole cluster has moved."""
        seeds = await self._greet_all(self._seeds.addresses)
        if is_first(self._identity.config.node.name):
            seeds = list(filter(self._is_member, seeds))
            if seeds and all(seed.is_held for seed in seeds):
                return not any(map(self._is_member, await self._greet_all(self._former_addresses)))
        return any(not seed.is_held for seed in seeds)

    def _is_member(self, hello: NodeInfo) -> bool:
        layout = self._identity.layout_store.layout
        if hello.standing is None:
            return hello.birth == layout.birth
        return hello.standing.lineage == layout.lineage

    async def _greet_all(self, addresses: Iterable[str]) -> list[NodeInfo]:
        greetings = map(self._greet, list(addresses)[:ADDRESSES_MAX])
        hellos = await gatherResults([Deferred.fromCoroutine(greeting) for greeting in greetings])
        return [hello for hello in hellos if hello and hello.boot != self._identity.boot]

    async def _greet(self, address: str) -> NodeInfo | None:
        try:
            return await self._dialer.dial("", address).hello(TIMEOUT_S)
        except DynamoError, ValueError:
            return None

    def _release(self) -> None:
        self.hold_reason = ""
        if self._seed_names != self._former_seed_names:
            names = " ".join(self._seed_names).encode()
            job = frees_space(lambda txn: write_fact(txn, SEED_NAMES_ROW, names))
            saving = self._identity.node_state.committer.submit(job)
            saving.addErrback(lambda f: log.debug("The seeds were not stored: {f}", f=f.value))
        self._host.begin_gossip()
