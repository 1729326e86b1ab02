"""Decides what happens when two separately bootstrapped stores meet.

Model
-----

`dynamo.kernel.membership.cluster_merge` describes a merge as a whole. `judge_meeting` is its pure
decision, and has three outcomes:

1. A *stand-in*, which has only formed in place of the other store, yields to that *established*
   store. It keeps its files.
2. Independent stores that *collide* stay apart, unless an operator names the side to keep. They
   collide if both have used a name, or if a credential of one would reach the other's files.
3. Stores with nothing in common merge.

Age alone cannot decide, because an old trial would then replace the keys of a real cluster. A store
is a stand-in only on one of these grounds, the strongest first:

    returned empty   All its hosts are members of the other, older store, by name and address,
                     and that store has gained no host since.
    blank            It has no files, and only the state that nodes create by themselves.
    founded early    It was founded minutes ago while the other store was silent, and nobody has
                     configured it.

If `bootstrap` has given a key different secrets in the two stores, only a blank one yields. In
doubt, stores that collide stay apart: a refusal costs an operator's time, but a merge is permanent.

A store that a cluster has refused merges with no other store unasked. That other store may be the
same machines without their volumes, whose clients would then get the refused settings.

Example
-------

n1 has files in `docs`, and restarts with the seeds n1, n2 and n3. The new nodes are faster. They
found a cluster, `bootstrap` creates `docs` there, and a client uploads a file.

- If n1 arrives after a minute, their store was founded early. It yields to that of n1.
- If n1 arrives after an hour, they might be a real cluster that has started without the trial
  machine n1. Both stores have used the name `docs`, so they stay apart.
- Without the upload, their store would be blank, and would yield even after that hour.

tests/kernel/test_worked_examples.py checks the three verdicts.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

import attrs

from dynamo.kernel.model.merged_settings import Terms, is_configured
from dynamo.kernel.model.store_contents import (
    MISSING_CLUSTER,
    Collision,
    has_configuration,
    list_collisions,
)
from dynamo.kernel.model.table_merge import ClusterTable, Merge, have_merged

EARLY_S = 600.0
"""The age up to which silent seeds show that a store was founded in place of another."""

REPLACEMENT_S = 7 * 86_400.0
"""The age from which members that returned empty must not have outlived their former store."""


@attrs.frozen
class Store:
    """What is known of one side of a meeting. The defaults are no evidence of a stand-in."""

    table: ClusterTable

    hosts: frozenset[int] = frozenset()
    """A checksum of the name and address of each host in its layout."""

    age_s: float = 0.0
    """The age of its oldest state, by its own clock. If negative, that clock has been set back."""

    founded_s: float | None = None
    """How long ago it was founded with a silent seed that has now led to the other store."""

    grown_s: float | None = None
    """How long ago it last gained a host, if that is known."""

    has_other_secret: bool = False
    """True if `bootstrap` has given a key another secret there than in the other store."""

    has_seed: bool = False
    """True if one of its seeds belongs to the other store."""

    is_joining: bool = False
    """True if it was started with that seed in order to join."""

    awaits_other_cluster: bool = False
    """True if a third store, with several hosts, has refused it."""

    @property
    def has_silent_seed(self) -> bool:
        """True if it was founded minutes ago, while the other store was silent."""
        return self.founded_s is not None and 0 <= self.founded_s <= EARLY_S


class Refusal(NamedTuple):
    collisions: list[Collision]


class _Ground(IntEnum):
    NONE = 0
    FOUNDED_EARLY = 1
    BLANK = 2
    BLANK_AND_EARLY = 3
    RETURNED_EMPTY = 4


class _Use(IntEnum):
    BLANK = 0
    FILES = 1
    CONFIGURED = 2


def judge_meeting(first: Store, second: Store, kept_lineage: int = 0) -> Merge | Refusal:
    """Return the terms on which two stores merge, or why they do not. Their order does not matter.

    `kept_lineage` is the side that an operator has chosen to keep, or 0.
    """
    senior, junior = sorted((first, second), key=lambda store: store.table.seniority)
    if have_merged(senior.table, junior.table):
        return Merge(senior.table, junior.table)
    if kept_lineage:
        kept, other = (senior, junior) if senior.table.lineage == kept_lineage else (junior, senior)
        return Merge(kept.table, other.table, Terms.CONSENT)
    if first.awaits_other_cluster or second.awaits_other_cluster:
        return Refusal(
            [*list_collisions(senior.table.states, junior.table.states), MISSING_CLUSTER]
        )
    ground, stand_in, established = max(
        (_find_ground(junior, senior, is_junior=True), junior, senior),
        (_find_ground(senior, junior, is_junior=False), senior, junior),
        key=lambda candidate: (
            candidate[0],
            candidate[0] is _Ground.BLANK and candidate[1].is_joining,
        ),
    )
    if ground:
        terms = Terms.BLANK if ground is _Ground.BLANK else Terms.REPLACEMENT
        return Merge(established.table, stand_in.table, terms)
    collisions = list_collisions(senior.table.states, junior.table.states)
    return Refusal(collisions) if collisions else Merge(senior.table, junior.table)


def _find_ground(store: Store, other: Store, *, is_junior: bool) -> _Ground:
    """Return why `store` is a stand-in for `other`."""
    use = _assess_use(store, other)
    other_use = _assess_use(other, store)
    if store.has_other_secret:  # A store that forms in place of another has its configuration.
        is_blank = use is _Use.BLANK and not _would_be_reconfigured(store, other)
        return _Ground.BLANK if is_blank else _Ground.NONE
    if is_junior and _has_returned_empty(store, other, is_less_used=use <= other_use):
        return _Ground.RETURNED_EMPTY
    if use is _Use.CONFIGURED:
        return _Ground.NONE
    # The other store was silent too if its machines have run without their volumes.
    has_its_hosts = bool(other.hosts) and other.hosts < store.hosts and 0 <= store.age_s <= EARLY_S
    is_early = (store.has_silent_seed and (is_junior or other_use < _Use.CONFIGURED)) or (
        has_its_hosts and is_junior
    )
    if use is _Use.FILES:
        return _Ground.FOUNDED_EARLY if is_early else _Ground.NONE
    if is_early:
        return _Ground.BLANK_AND_EARLY
    return _Ground.NONE if _would_be_reconfigured(store, other) else _Ground.BLANK


def _assess_use(store: Store, other: Store) -> _Use:
    table = store.table
    is_joint_start = store.has_silent_seed and other.has_silent_seed
    if has_configuration(table.states, other.table.states, is_joint_start=is_joint_start):
        return _Use.CONFIGURED
    has_buckets = not all(state.is_system_entry for state in table.states.values())
    return _Use.FILES if has_buckets and table.used_ids != frozenset() else _Use.BLANK


def _has_returned_empty(store: Store, older: Store, *, is_less_used: bool) -> bool:
    if store.age_s < 0:  # It may have any age.
        return False
    # A real cluster may run on the wiped machines of a trial, of which one was forgotten.
    has_outlived = store.age_s > max(REPLACEMENT_S, older.age_s - store.age_s)
    # With equal hosts, nothing but the clocks says which of the two has replaced the other.
    is_part = store.hosts < older.hosts or (store.hosts == older.hosts and is_less_used)
    # The machines of a real store may have joined a trial while their volumes were missing.
    has_gained_hosts = older.grown_s is not None and older.grown_s < store.age_s
    return bool(store.hosts) and is_part and not (has_outlived or has_gained_hosts)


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
