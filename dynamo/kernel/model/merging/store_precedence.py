"""Decides which of two colliding stores stops serving, so that no load balancer mixes them.

It is the node that was started to join the other store. If both sides have each other as seeds, it
is the one whose seeds are new, and then the one that came later. A running cluster never stops for
a lone node. A wrong choice costs availability until the operator acts, but no data.
"""

import msgspec

JOINING_S = 600.0
"""For how long new seeds show that a process was started to join."""

SIMULTANEOUS_S = 10.0
"""Processes that start within this time have started together."""


class SeedHistory(msgspec.Struct, frozen=True):
    """What a data directory has experienced with one list of seeds."""

    seeds: tuple[str, ...] = ()

    founded_at_ms: int = 0
    """When it was a founder of its cluster with these seeds, or 0."""

    is_proven: bool = False
    """True once it has served with them beside other members, or beside a store that collides."""

    refused_at: str = ""
    """The address of a store that it has tried to join with them and collides with, or ""."""


class Stance(msgspec.Struct, frozen=True):
    """A node's position toward another store."""

    has_seed: bool = False
    """True if one of its seeds belongs to that store."""

    has_new_seeds: bool = False
    """True if its seeds were not proven when the process started."""

    is_refused: bool = False
    """True if it has yielded to that store before."""

    host_count: int = 1
    process_age_s: float = 0.0

    store_uptime_s: float = 0.0
    """The longest uptime of a node that serves its store, or 0 if none does."""


def must_wait(local: Stance, remote: Stance) -> bool:
    """Return True if the node with the stance `local` must not serve. A tie stops both."""
    if not local.has_seed:
        return False
    if local.is_refused or remote.is_refused:
        return local.is_refused
    if _outranks_lone_node(local, remote):
        return False
    if _outranks_lone_node(remote, local) and remote.has_seed:
        return True
    if is_joining(local, remote) != is_joining(remote, local) or not remote.has_seed:
        return is_joining(local, remote)
    lead_s = local.store_uptime_s - remote.store_uptime_s
    if abs(lead_s) <= SIMULTANEOUS_S and local.host_count != remote.host_count:
        return local.host_count < remote.host_count
    return lead_s <= 0


def _outranks_lone_node(stance: Stance, other: Stance) -> bool:
    """Return True for a cluster, unless it is just starting and the lone node has served first."""
    is_running = stance.store_uptime_s > min(SIMULTANEOUS_S, other.store_uptime_s)
    return is_running and stance.host_count > 1 and other.host_count == 1


def is_joining(stance: Stance, other: Stance) -> bool:
    """Return True if a node was started to join the other store, and not to grow its own."""
    is_rolling_restart = (
        stance.store_uptime_s > stance.process_age_s + SIMULTANEOUS_S
        and stance.host_count > other.host_count
    )
    is_recent = stance.has_new_seeds and stance.process_age_s <= JOINING_S
    return stance.has_seed and is_recent and not is_rolling_restart
