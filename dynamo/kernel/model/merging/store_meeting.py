"""Decides what happens when two separately bootstrapped stores meet.

Model
-----

`dynamo.kernel.membership.merging.cluster_merge` describes a merge as a whole. `judge_meeting` is
its pure decision. Two stores *collide*, and stay apart until an operator names the side to keep. A
merge is permanent, and a write or delete in one store may erase the other's file of that name.

Only two kinds of *stand-in* yield unasked to the other, *established* store:

1. Emptied members that return to a running majority (`_has_returned_empty`). A node without seeds
   founds a store on its new disk at once, and a load balancer may send it an upload before its
   cluster finds it. That store keeps its files.
2. A blank store, which has neither files nor settings to lose (`_is_blank`).

Two kinds of replacement would be an outage if the first rule were strict: that of one of two nodes,
which leaves no majority, and that of the only seed by a machine at a new address. So half of the
members are enough, and a new address counts for some minutes. Both may be a forgotten trial, so the
stores then stay apart if a merge would expose or expire the stand-in's files (`merge_veto`).

Age alone cannot decide, because an old trial would then replace the keys of a real cluster. If
`bootstrap` has given a key different secrets in the two stores, only a blank one yields.

Example
-------

n1, n2 and n3 have files in `docs`. n1 has no seeds, and starts with a new disk. It founds a store,
`bootstrap` creates `docs` there, and a client uploads a file.

- If n2 and n3 are up, the store of n1 yields to theirs.
- If only n2 is up, it might be a forgotten machine of a trial. The stores stay apart until n3
  starts, or an operator consents.
- Without the upload, the store of n1 would be blank, and would yield to n2 alone.

tests/kernel/test_worked_examples.py checks these verdicts.
"""

from typing import NamedTuple

import attrs

from dynamo.kernel.model.merging.merge_veto import NodeAccess, list_harms
from dynamo.kernel.model.merging.merged_settings import Terms, is_configured
from dynamo.kernel.model.merging.store_contents import (
    describe_collisions,
    has_configuration,
    list_collisions,
)
from dynamo.kernel.model.merging.table_merge import ClusterTable, Merge, have_merged
from dynamo.text.phrases import format_names

REPLACEMENT_S = 7 * 86_400.0
"""The age from which members that returned empty must not have outlived their former store.

Otherwise a real cluster on the wiped machines of a trial would yield to its forgotten ones.
"""

NAMESAKE_S = 600.0
"""The age up to which a store at new addresses can pass for the members whose names it has."""


@attrs.frozen
class Store:
    """What is known of one side of a meeting. The defaults are no evidence of a stand-in."""

    table: ClusterTable

    hosts: frozenset[int] = frozenset()
    """A checksum of the name and address of each host in its layout."""

    age_s: float = 0.0
    """The age of its oldest state, by its own clock. If negative, that clock has been set back."""

    has_other_secret: bool = False
    """True if `bootstrap` has given a key another secret there than in the other store."""

    has_seed: bool = False
    """True if one of its seeds belongs to the other store."""

    is_joining: bool = False
    """True if it was started with that seed in order to join."""

    names: frozenset[str] = frozenset()
    live_names: frozenset[str] = frozenset()
    """The hosts in its layout, and those of them that are known to be up."""

    access: NodeAccess = attrs.Factory(NodeAccess)
    """The configuration of its node in the meeting."""

    different_keys: frozenset[str] = frozenset()
    """The entries of the keys that the other store has with another secret or other limits."""


class Refusal(NamedTuple):
    reason: str

    established_lineage: int = 0
    """After a veto, the store to which the other would have yielded."""


def judge_meeting(first: Store, second: Store, kept_lineage: int = 0) -> Merge | Refusal:
    """Return the terms on which two stores merge, or why they do not. Their order does not matter.

    `kept_lineage` is the side that an operator has chosen to keep, or 0.
    """
    senior, junior = sorted((first, second), key=lambda store: store.table.seniority)
    if have_merged(senior.table, junior.table):
        return Merge(senior.table, junior.table)
    senior, junior = map(_doubt_usage, (senior, junior))
    if kept_lineage:
        kept, other = (senior, junior) if senior.table.lineage == kept_lineage else (junior, senior)
        return Merge(kept.table, other.table, Terms.CONSENT)
    if _has_returned_empty(junior, senior):
        return _judge_return(junior, senior)
    is_senior_newcomer = senior.is_joining and not junior.is_joining
    pairs = [(junior, senior), (senior, junior)]
    for store, other in reversed(pairs) if is_senior_newcomer else pairs:
        if _is_blank(store, other) and not _would_be_reconfigured(store, other):
            return Merge(other.table, store.table, Terms.BLANK)
    return Refusal(describe_collisions(list_collisions(senior.table.states, junior.table.states)))


def _doubt_usage(store: Store) -> Store:
    """After an earlier merge, any bucket may have files on a node that has not joined the ring."""
    if not store.table.has_merged_files:
        return store
    return attrs.evolve(store, table=store.table._replace(used_ids=None))


def _has_returned_empty(junior: Store, senior: Store) -> bool:
    """Return True if all hosts of the younger store are members of the other, half of which run."""
    # A store that forms in place of another has its configuration.
    if junior.has_other_secret or not junior.hosts:
        return False
    age_max_s = max(REPLACEMENT_S, senior.age_s - junior.age_s)
    if not junior.hosts <= senior.hosts:
        # Trials reuse names. But a cluster whose only seed is replaced by a new machine is
        # restarted with that seed, and would stop for its store as if it had come to join it.
        if not (senior.has_seed and has_names_of_down_members(junior, senior)):
            return False
        age_max_s = NAMESAKE_S
    is_running = 2 * len(senior.live_names - junior.names) >= len(senior.names)
    return is_running and 0 <= junior.age_s <= age_max_s


def _judge_return(junior: Store, senior: Store) -> Merge | Refusal:
    has_moved = not junior.hosts <= senior.hosts
    merge = Merge(senior.table, junior.table, Terms.REPLACEMENT, is_doubtful=has_moved)
    has_majority = 2 * len(senior.live_names - junior.names) > len(senior.names)
    if has_majority and not has_moved:
        return merge
    if harms := list_harms(merge, junior.access, senior.access, junior.different_keys):
        reason = (
            f"The store of {format_names(junior.names)} has files of its own, and a merge would "
            f"{format_names(harms)}."
        )
        return Refusal(reason, senior.table.lineage)
    return merge


def has_names_of_down_members(store: Store, other: Store) -> bool:
    return bool(store.names) and store.names <= other.names - other.live_names


def _is_blank(store: Store, other: Store) -> bool:
    """Return True if it has no files, and only the state that nodes create by themselves."""
    table = store.table
    has_buckets = not all(state.is_system_entry for state in table.states.values())
    may_have_files = has_buckets and table.used_ids != frozenset()
    return not (may_have_files or has_configuration(table.states, other.table.states))


def _would_be_reconfigured(blank: Store, other: Store) -> bool:
    """Return True if a newcomer would bring its settings to a bucket of the store that it joins.

    That store may be a real one whose first files are yet to come.
    """
    buckets = (other.table.states.get(name) for name in blank.table.states)
    return (
        other.is_joining
        and not blank.has_seed
        and any(b and b.exists and not b.is_system_entry and is_configured(b) for b in buckets)
    )
