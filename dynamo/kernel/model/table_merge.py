"""Plans the merge of the bucket tables of two separately bootstrapped clusters.

The table with the oldest state is *established*, and the other is *interim*. The first two members
that meet store which states were interim, because members that come later find the tables mixed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import NamedTuple

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    FORMER_ADMIN,
    bucket_id_of_permission,
    holder_of_permission,
    permissions_prefix,
)
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.merge_conflicts import (
    NO_FACTS,
    BucketFacts,
    MergeFacts,
    admit_late_state,
    has_absorbed,
)
from dynamo.kernel.model.reconciliation import import_cutoff_ms, reconcile

MERGE_PREFIX = ADMIN + "/merge/"
"""Name prefix of the entries that record merges, followed by both lineages."""

FINGERPRINT_BYTES = 8
FINGERPRINTS_MAX = 400
"""How many interim states such an entry lists. A full disk still accepts that size."""


class ClusterTable(NamedTuple):
    """A member's states by name, without those of generation 0."""

    lineage: int
    states: Mapping[str, Bucket]
    used_ids: frozenset[bytes] | None = None
    """The buckets of which any member of the cluster has a record. None if that is unknown."""

    def has_merged_with(self, lineage: int) -> bool:
        return any(_find_records(self, lineage))


@attrs.frozen
class MergeRules:
    """Decides for two states of one name whether they need more than `Bucket.merge`."""

    stamp: int
    """The newest timestamp in either table when the clusters met."""

    interim_fingerprints: frozenset[bytes] = frozenset()
    facts: MergeFacts = attrs.field(default=NO_FACTS, eq=False)
    interim_used_ids: frozenset[bytes] | None = None
    """`ClusterTable.used_ids` of the interim cluster, for creations that were in flight."""

    def is_interim(self, state: Bucket) -> bool:
        return _fingerprint(state) in self.interim_fingerprints

    def resolve(self, first: Bucket, second: Bucket, now_ms: int) -> Bucket:
        """Return a state that outranks or equals the states of members of different lineages."""
        result = self._join(first, second, now_ms)
        older, newer = sorted((first, second), key=lambda state: state.made)
        if result.made == newer.made and _is_late(older, newer, self.stamp):
            return admit_late_state(result, newer, older, self.facts)
        return result

    def _reconcile(self, established: Bucket, interim: Bucket, now_ms: int) -> Bucket:
        facts = self.facts
        creation = (interim.name, interim.made)
        if self.interim_used_ids is not None and creation not in facts.by_creation:
            is_empty = interim.bucket_id not in self.interim_used_ids
            facts = MergeFacts(facts.default_n, {creation: BucketFacts(is_empty)})
        return reconcile(established, interim, after=self.stamp, now_ms=now_ms, facts=facts)

    def _join(self, first: Bucket, second: Bucket, now_ms: int) -> Bucket:
        merged_state = first.merge(second)
        for state, rival in ((first, second), (second, first)):
            if self.is_interim(rival) and not self.is_interim(state):
                if state.made > self.stamp and merged_state.made == state.made:
                    return merged_state  # It was reconciled, or has been recreated since.
                return self._reconcile(state, rival, now_ms)
        older, newer = sorted((first, second), key=lambda state: state.made)
        if older.made <= self.stamp < newer.made and older.generation <= newer.generation:
            # `newer` may derive from a member that lagged behind the one that has `older`.
            if older.since > newer.since:
                return self._reconcile(older, newer, now_ms)
            if (older.created_ms, older.since) == (newer.created_ms, newer.since):
                return merged_state.merge(_rebase_changes(older, newer))
        return merged_state.merge(self.guard(first, second, now_ms))

    def guard(self, local: Bucket, incoming: Bucket, now_ms: int) -> Bucket:
        """Return `incoming`, reconciled if one state was created in ignorance of the other.

        Such a creation can be in flight while the tables merge.
        """
        state, rival = sorted((local, incoming), key=lambda state: state.created_ms)
        is_duplicate = (
            state.generation >= rival.generation == 1
            and state.created_ms < rival.created_ms
            and state.created_ms <= wall_ms_of(self.stamp)
            and (rival.made > state.made or state.merge(rival).created_ms == rival.created_ms)
        )
        if is_duplicate and not has_absorbed(rival, state):
            return self._reconcile(state, rival, now_ms)
        return incoming


class TableMergePlan(NamedTuple):
    rules: MergeRules
    reconciled: list[Bucket]
    """The states for which `Bucket.merge` does not suffice."""

    entries: list[Bucket]
    """The new system entries, which must be committed with them."""


def plan_table_merge(
    local: ClusterTable, remote: ClusterTable, now_ms: int, default_n: int = NO_FACTS.default_n
) -> TableMergePlan:
    """Return the updates after which the tables can merge state by state.

    The order of the tables does not matter.
    """
    established, interim = sorted((local, remote), key=_seniority)
    names = sorted(local.states.keys() & remote.states.keys())
    pairs = [(local.states[name], remote.states[name]) for name in names]
    records = [*_find_records(local, remote.lineage), *_find_records(remote, local.lineage)]
    states = (*local.states.values(), *remote.states.values())
    stamp = max((state.last_ballot for state in states), default=0)
    is_first_contact = False
    if records:
        rules = _decode_rules(max(records, key=lambda record: (record.stamp, record.name)))
    elif any(_fingerprint(first) == _fingerprint(second) for first, second in pairs):
        rules = MergeRules(stamp)  # An earlier release has merged these clusters.
    else:
        rules = MergeRules(stamp, frozenset(map(_fingerprint, interim.states.values())))
        is_first_contact = True
    facts = MergeFacts(default_n, _collect_facts(established) | _collect_facts(interim))
    used_ids = None if interim.has_merged_with(established.lineage) else interim.used_ids
    rules = attrs.evolve(rules, facts=facts, interim_used_ids=used_ids)
    reconciled = [
        state
        for first, second in pairs
        if first != second
        and (state := rules.resolve(first, second, now_ms)) != first.merge(second)
    ]
    if not is_first_contact:
        return TableMergePlan(rules, reconciled, [])
    entries = [
        _make_record(established, interim, stamp),
        *_retire_admin_token(established, interim, stamp + 1),
        *_adjust_permissions(established, interim, reconciled, stamp + 1, facts),
    ]
    return TableMergePlan(rules, reconciled, entries)


def keep_missed_changes(
    local: Bucket, incoming: Bucket, merge_stamp: int, default_n: int
) -> Bucket:
    """Return `incoming` with the changes of `local` that a merge at this timestamp has missed.

    The member that met the other cluster may have lagged behind those that were absent.
    """
    is_reconciled = (
        local.made <= merge_stamp < incoming.made
        and 0 < local.generation <= incoming.generation
        and (local.created_ms, local.since) == (incoming.created_ms, incoming.since)
    )
    result = incoming
    if is_reconciled and incoming.exists and (local.exists or local.is_system_entry):
        result = incoming.merge(_rebase_changes(local, incoming))
    if _is_late(local, incoming, merge_stamp):
        return admit_late_state(result, incoming, local, MergeFacts(default_n))
    return result


def _is_late(state: Bucket, merged: Bucket, merge_stamp: int) -> bool:
    """Return True if `state` is a bucket from before the merge whose files are in `merged`."""
    return (
        state.made <= merge_stamp < merged.made
        and state.exists
        and merged.exists
        and not state.is_system_entry
        and (
            state.bucket_id == merged.bucket_id
            or import_cutoff_ms(merged, state.bucket_id) is not None
        )
    )


def _collect_facts(table: ClusterTable) -> dict[tuple[str, int], BucketFacts]:
    grants = defaultdict(set)
    for name, state in table.states.items():
        if state.exists and (bucket_id := bucket_id_of_permission(name)):
            grants[bucket_id].add(name.removeprefix(permissions_prefix(bucket_id)))
    return {
        (bucket.name, bucket.made): BucketFacts(
            table.used_ids is not None and bucket_id not in table.used_ids,
            frozenset(grants[bucket_id]),
        )
        for state in table.states.values()
        if not state.is_system_entry
        for bucket_id, bucket in state.stored_buckets().items()
    }


def _seniority(table: ClusterTable) -> tuple[float, int]:
    # `created_ms` does not count, because the restore of a backup backdates it.
    stamps = (
        stamp
        for state in table.states.values()
        for stamp in (state.made, state.since, state.stamp)
        if stamp
    )
    return min(stamps, default=float("inf")), table.lineage


def _fingerprint(state: Bucket) -> bytes:
    """Return a hash that identifies a creation, also after changes and the deletion."""
    creation = msgspec.msgpack.encode((state.name, state.generation, state.made))
    return blake2b(creation, digest_size=FINGERPRINT_BYTES).digest()


def _rebase_changes(state: Bucket, reconciled: Bucket) -> Bucket:
    """Return the settings of `state` at the rank of `reconciled`, so that the newest ones win."""
    # A bucket's deletion stays with its generation, because it never covered imported files.
    is_revoked = state.deleted and state.is_system_entry
    return replace(reconciled, deleted=is_revoked, stamp=state.stamp, properties=state.properties)


def _make_entry(name: str, stamp: int, content: bytes = b"") -> Bucket:
    return Bucket(name).create(stamp, wall_ms_of(stamp), BucketProperties(entry=content))


def _make_record(established: ClusterTable, interim: ClusterTable, stamp: int) -> Bucket:
    names = sorted(interim.states, key=lambda name: (name not in established.states, name))
    content = b"".join(_fingerprint(interim.states[name]) for name in names[:FINGERPRINTS_MAX])
    return _make_entry(f"{MERGE_PREFIX}{established.lineage}/{interim.lineage}", stamp, content)


def _find_records(table: ClusterTable, lineage: int) -> Iterator[Bucket]:
    for name, state in table.states.items():
        if name.startswith(MERGE_PREFIX) and str(lineage) in name.split("/"):
            yield state


def _decode_rules(record: Bucket) -> MergeRules:
    content = record.properties.entry
    starts = range(0, len(content), FINGERPRINT_BYTES)
    fingerprints = frozenset(content[start : start + FINGERPRINT_BYTES] for start in starts)
    return MergeRules(record.stamp, fingerprints)


def _retire_admin_token(
    established: ClusterTable, interim: ClusterTable, stamp: int
) -> Iterator[Bucket]:
    """Retire the interim token, or the node that has it in a file would install it again."""
    if ADMIN in established.states and ADMIN in interim.states:
        digest = interim.states[ADMIN].properties.entry
        if digest != established.states[ADMIN].properties.entry:
            yield _make_entry(FORMER_ADMIN + digest.hex(), stamp)


def _adjust_permissions(
    established: ClusterTable,
    interim: ClusterTable,
    reconciled: Iterable[Bucket],
    stamp: int,
    facts: MergeFacts,
) -> Iterator[Bucket]:
    """Revoke interim permissions that would open established buckets or widen established keys.

    Those of an interim bucket that gets a new id follow it.
    """
    established_ids: set[bytes] = set()
    new_ids = {}
    for state in reconciled:
        if not state.is_system_entry:
            older = established.states[state.name]
            younger = interim.states[state.name]
            established_ids |= older.stored_buckets().keys()
            if younger.exists and (
                older.deleted or facts.of(older).admits_grants_of(facts.of(younger))
            ):
                established_ids.discard(state.bucket_id)
                if younger.bucket_id != state.bucket_id:
                    new_ids[younger.bucket_id] = state.bucket_id
    for name, permission in interim.states.items():
        bucket_id = bucket_id_of_permission(name)
        if bucket_id is None or permission.deleted:
            continue
        if bucket_id in new_ids:
            yield _make_entry(name.replace(bucket_id.hex(), new_ids[bucket_id].hex(), 1), stamp)
        widens_key = not bucket_id and holder_of_permission(name) in established.states
        if name not in established.states and (widens_key or bucket_id in established_ids):
            yield permission.delete(stamp)
