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
is a stand-in only on one of three grounds, the strongest first: `_has_returned_empty`,
`_is_blank` and `_was_founded_early`.

One *veto* guards each merge that no operator has asked for. If it would expose or expire a file of
the yielding store, or take a grant from it, the stores stay apart (`merge_veto`). Only members that
return empty to a running majority are exempt, because that store is no forgotten trial.

If `bootstrap` has given a key different secrets in the two stores, only a blank one yields. In
doubt, stores that collide stay apart: a refusal costs an operator's time, but a merge is permanent.

Example
-------

n1 has files in `docs`, and restarts with the seeds n1, n2 and n3. The new nodes are faster. They
found a cluster, `bootstrap` creates `docs` there, and a client uploads a file.

- If n1 arrives after a minute, their store was founded early. It yields to that of n1, unless that
  would harm the upload, as it would if `docs` were public on n1.
- If n1 arrives after an hour, they might be a real cluster that has started without the trial
  machine n1. Both stores have used the name `docs`, so they stay apart.
- Without the upload, their store would be blank, and would yield even after that hour.

tests/kernel/test_worked_examples.py checks these verdicts.
"""

from __future__ import annotations

from typing import NamedTuple

import attrs

from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX
from dynamo.kernel.model.merge_veto import NodeAccess, list_harms
from dynamo.kernel.model.merged_settings import Terms, is_configured
from dynamo.kernel.model.store_contents import (
    Collision,
    describe_collisions,
    has_configuration,
    list_collisions,
)
from dynamo.kernel.model.table_merge import ClusterTable, Merge, have_merged
from dynamo.text.phrases import format_names

EARLY_S = 600.0
"""The age up to which silent seeds or names show that a store was founded in place of another."""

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


class Veto(NamedTuple):
    """Why a store does not yield after all."""

    yielding_lineage: int
    text: str


class Refusal(NamedTuple):
    collisions: list[Collision]
    veto: Veto | None = None

    def describe(self) -> str:
        return self.veto.text if self.veto else describe_collisions(self.collisions)


class _Grounds(NamedTuple):
    """Why a store is a stand-in. Of two stores, the one with the greater tuple yields."""

    has_returned_empty: bool
    is_blank: bool
    was_founded_early: bool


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
    verdict = _judge_unasked(senior, junior)
    if isinstance(verdict, Refusal):
        return verdict
    store, other = (junior, senior) if verdict.interim is junior.table else (senior, junior)
    if _has_returned_to_majority(store, other):
        return verdict
    if harms := list_harms(verdict, store.access, other.access, store.different_keys):
        text = (
            f"The store of {format_names(store.names)} has files of its own, and a merge would "
            f"{format_names(harms)}."
        )
        return Refusal([], Veto(store.table.lineage, text))
    return verdict


def _doubt_usage(store: Store) -> Store:
    """After an earlier merge, any bucket may have files on a node that has not joined the ring."""
    if not store.table.has_merged_files:
        return store
    return attrs.evolve(store, table=store.table._replace(used_ids=None))


def _judge_unasked(senior: Store, junior: Store) -> Merge | Refusal:
    grounds = _find_grounds(junior, senior)
    senior_grounds = _find_grounds(senior, junior)
    is_blank_tie = grounds == senior_grounds == _Grounds(False, True, False)
    if senior_grounds > grounds or (is_blank_tie and senior.is_joining and not junior.is_joining):
        return _choose_terms(senior, junior, senior_grounds)
    if any(grounds):
        return _choose_terms(junior, senior, grounds)
    collisions = list_collisions(senior.table.states, junior.table.states)
    return Refusal(collisions) if collisions else Merge(senior.table, junior.table)


def _find_grounds(store: Store, other: Store) -> _Grounds:
    # A store that forms in place of another has its configuration.
    has_returned = not store.has_other_secret and _has_returned_empty(store, other)
    is_early = not store.has_other_secret and _was_founded_early(store, other)
    is_blank = _is_blank(store, other) and (is_early or not _would_be_reconfigured(store, other))
    return _Grounds(has_returned, is_blank, is_early)


def _choose_terms(store: Store, other: Store, grounds: _Grounds) -> Merge:
    """Limit the harm in case `store` is no stand-in for `other` after all."""
    if grounds.has_returned_empty:
        return Merge(other.table, store.table, Terms.REPLACEMENT, not store.hosts <= other.hosts)
    has_earlier_files = _is_younger(other, store) and not grounds.is_blank
    if _is_configured(store, other) or (has_earlier_files and _is_configured(other, store)):
        return Merge(other.table, store.table, Terms.UNION, is_doubtful=True)
    terms = Terms.REPLACEMENT if grounds.was_founded_early else Terms.BLANK
    return Merge(other.table, store.table, terms)


def _has_returned_empty(store: Store, other: Store) -> bool:
    """Return True if all its hosts are members of the other, older store."""
    if store.age_s < 0 or not (store.hosts and _is_younger(store, other)):
        return False
    if not store.hosts <= other.hosts:  # Trials reuse names, so these count only for minutes.
        are_down = has_names_of_down_members(store, other)
        is_doubtful = _is_blank(other, store) or _may_be_trial(store, other)
        return are_down and _is_recent(store.age_s) and not is_doubtful
    # A real cluster may run on the wiped machines of a trial, of which one was forgotten.
    has_outlived = store.age_s > max(REPLACEMENT_S, other.age_s - store.age_s)
    # With equal hosts, nothing but the clocks says which of the two has replaced the other.
    is_less_used = _rank_use(store, other) <= _rank_use(other, store)
    return not has_outlived and (store.hosts < other.hosts or is_less_used)


def _has_returned_to_majority(store: Store, other: Store) -> bool:
    """Return True if its hosts are members of the other store, most of whose members are up."""
    has_majority = 2 * len(other.live_names - store.names) > len(other.names)
    return has_majority and store.hosts <= other.hosts and _has_returned_empty(store, other)


def _may_be_trial(store: Store, other: Store) -> bool:
    """Return True if it brings files to a store that has not sought it as a seed."""
    return _may_have_files(store) and not other.has_seed


def has_names_of_down_members(store: Store, other: Store) -> bool:
    return bool(store.names) and store.names <= other.names - other.live_names


def _may_have_files(store: Store) -> bool:
    has_buckets = not all(state.is_system_entry for state in store.table.states.values())
    return has_buckets and store.table.used_ids != frozenset()


def _is_blank(store: Store, other: Store) -> bool:
    """Return True if it has no files, and only the state that nodes create by themselves."""
    return not (_may_have_files(store) or _is_configured(store, other))


def _was_founded_early(store: Store, other: Store) -> bool:
    """Return True if it was founded minutes ago, while the other store was silent."""
    if len(store.live_names & other.live_names) > len(store.hosts & other.hosts):
        return False  # Its nodes could not have joined, because a name is taken.
    if store.table.has_restored_backup:
        return False  # It was set up on purpose, and may have files that the other has deleted.
    if store.table.has_merged and store.founded_s is not None and store.age_s > store.founded_s:
        return False  # It has merged with an older store since, which may be the real one.
    keys = {name for name in store.table.states if name.startswith(BOOTSTRAP_PREFIX)}
    if keys and keys.isdisjoint(other.table.states) and _is_configured(store, other):
        return False  # The other store was not deployed with it.
    if not _is_younger(store, other):  # A member that was replaced since was not silent.
        return _is_recent(store.founded_s) and not other.names < store.names
    # The other store was silent too if its machines have run without their volumes.
    has_its_hosts = bool(other.hosts) and other.hosts < store.hosts and _is_recent(store.age_s)
    return _is_recent(store.founded_s) or has_its_hosts


def _is_recent(age_s: float | None) -> bool:
    return age_s is not None and 0 <= age_s <= EARLY_S


def _is_younger(store: Store, other: Store) -> bool:
    return store.table.seniority > other.table.seniority


def _is_configured(store: Store, other: Store) -> bool:
    return has_configuration(store.table.states, other.table.states)


def _rank_use(store: Store, other: Store) -> tuple[bool, bool]:
    return _is_configured(store, other), not _is_blank(store, other)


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
