"""Records the operator's mistakes that can make a second store, or hide that it is a stand-in."""

from __future__ import annotations

from enum import Enum, auto

import attrs

from dynamo.sim.combined.cluster import DataDirectory, OperatedCluster

CLOCK_ERROR_MAX_S = 1.0


class Mistake(Enum):
    """Each kind counts once, however many hosts it concerns."""

    NEW_MACHINE = auto()
    """A machine that was never a member started without `join_only`, and is in a second store."""
    MISSING_VOLUME = auto()
    """A member started on an empty directory, because its volume was not mounted."""
    CHANGED_SEEDS = auto()
    """A node of a second store restarted with other seeds."""
    MOVED_SEED = auto()
    """A member runs at a new address, and a second store has its former one as a seed, or
    exists before all members have learned the new one."""
    WRONG_CLOCK = auto()
    DUPLICATE_NODE = auto()
    """A clone or a replaced machine ran under the name of a member."""
    TRIAL_MACHINE = auto()


@attrs.define(eq=False)
class MistakeLog:
    """The mistakes that have taken effect so far."""

    cluster: OperatedCluster
    mistakes: set[Mistake] = attrs.field(factory=set)
    _member_addresses: set[str] = attrs.field(factory=set)
    _first_seeds: dict[DataDirectory, tuple[str, ...]] = attrs.field(factory=dict)
    _addresses: dict[DataDirectory, str] = attrs.field(factory=dict)
    _former_addresses: set[str] = attrs.field(factory=set)

    @property
    def has_several(self) -> bool:
        return len(self.mistakes) > 1

    def add(self, mistake: Mistake) -> None:
        if mistake not in self.mistakes:
            self.cluster.world.trace.add("sim", f"the operator's mistakes include {mistake.name}")
            self.mistakes.add(mistake)

    def observe(self, trial_host: str) -> None:
        """Add the mistakes that are not steps of the plan, but follow from their timing."""
        cluster = self.cluster
        if cluster.clock_error_s > CLOCK_ERROR_MAX_S:
            self.add(Mistake.WRONG_CLOCK)
        second_store_seeds: set[str] = set()
        known_addresses: set[str] = set()
        for host in cluster.running_hosts():
            view = cluster.world.node(host).view
            directory = cluster.directory_of(host)
            address = view.gossip.swim.me.address
            if directory.is_established:
                self._member_addresses.add(address)
                self._former_addresses.add(self._addresses.get(directory, address))
                self._former_addresses.discard(address)
                self._addresses[directory] = address
                members = view.gossip.swim.table.known_members()
                known_addresses.update(member.address for member in members if not member.has_left)
            elif host == trial_host:
                self.add(Mistake.TRIAL_MACHINE)
            elif view.layout.version and not cluster.has_lineage(view.layout.lineage):
                if address not in self._member_addresses:
                    self.add(Mistake.NEW_MACHINE)
                seeds = view.readiness.history.seeds.seeds
                if self._first_seeds.setdefault(directory, seeds) != seeds:
                    self.add(Mistake.CHANGED_SEEDS)
                second_store_seeds.update(seeds)
        if second_store_seeds and (second_store_seeds | known_addresses) & self._former_addresses:
            self.add(Mistake.MOVED_SEED)
