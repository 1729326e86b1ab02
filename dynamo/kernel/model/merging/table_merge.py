"""Plans the merge of the bucket tables of two separately bootstrapped clusters.

Model
-----

`dynamo.kernel.membership.merging.cluster_merge` describes a merge as a whole. By now it is decided
which table is *established*, and which is *interim*. `plan_table_merge` returns the updates after
which the two can merge state by state, like any two tables of one cluster:

- For a name that both have, a *reconciled* state, which outranks both
  (`dynamo.kernel.model.reconciliation`).
- Entries that retire the interim admin token, and revoke the interim permissions that would open
  established buckets or widen established keys.
- A *record* of the merge, with its terms and a fingerprint of each interim state.

The record is needed because members that come later find the tables mixed, and could not tell which
side a state is from. Such a member may also know of a change that the first one had missed.
`MergeRules` and `keep_missed_changes` carry that change over to the reconciled state.

Example
-------

Lineage 1 is established, and created a public `docs` on Monday. Lineage 2 is its stand-in, and
created a private `docs` and a bucket `logs` on Friday. Each has its own admin token.

1. `Bucket.merge` alone would keep Friday's `docs`, because the later creation wins.
2. The plan has a `docs` with Monday's settings, and a creation timestamp after Friday's. Both
   buckets had the same id, so it contains the files of both. `logs` needs no update.
3. The token of lineage 1 stays, the other is retired, and the record `merge/1/2` is stored.
4. A member of lineage 2 returns on Saturday with Friday's `docs`. The record lists that state as
   interim, so the reconciled one stays, and nothing is reconciled a second time.

tests/kernel/test_worked_examples.py checks these steps.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.entries import (
    ACCESS_KEY_PREFIX,
    ADMIN,
    FIRST_KEY_ENTRY,
    FORMER_ADMIN,
    RESTORED_PREFIX,
    bucket_id_of_permission,
    holder_of_permission,
    permissions_prefix,
)
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.merging.merge_conflicts import (
    NO_FACTS,
    BucketFacts,
    MergeFacts,
    admit_late_state,
    has_absorbed,
)
from dynamo.kernel.model.merging.merged_settings import Terms
from dynamo.kernel.model.merging.store_contents import has_policy
from dynamo.kernel.model.reconciliation import import_cutoff_ms, reconcile

MERGE_PREFIX = ADMIN + "/merge/"
"""Name prefix of the entries that record merges, followed by both lineages."""

_NO_FILES = b"no files"
"""Ends the record if neither store had files. It has the length of a fingerprint."""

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

    @property
    def has_merged_files(self) -> bool:
        """True after a merge in which either store may have had files."""
        return any(
            name.startswith(MERGE_PREFIX) and not state.properties.entry.endswith(_NO_FILES)
            for name, state in self.states.items()
        )

    @property
    def has_restored_backup(self) -> bool:
        return any(name.startswith(RESTORED_PREFIX) for name in self.states)

    @property
    def seniority(self) -> tuple[float, int]:
        """The sort key that puts the table with the oldest timestamp first."""
        # `created_ms` does not count, because the restore of a backup backdates it.
        stamps = (
            stamp
            for state in self.states.values()
            for stamp in (state.made, state.since, state.stamp)
            if stamp
        )
        return min(stamps, default=float("inf")), self.lineage


class Merge(NamedTuple):
    """The decision that two tables merge."""

    established: ClusterTable
    interim: ClusterTable
    terms: Terms = Terms.UNION
    is_doubtful: bool = False
    """True if the interim cluster may be a trial, whatever the terms."""


def have_merged(first: ClusterTable, second: ClusterTable) -> bool:
    """Return True if other members have begun the merge, with or without a record of it."""
    # Restored keys and grants keep their timestamps, so separate stores can have the same ones.
    may_share_entries = first.has_restored_backup or second.has_restored_backup
    return (
        first.has_merged_with(second.lineage)
        or second.has_merged_with(first.lineage)
        or any(
            _fingerprint(first.states[name]) == _fingerprint(second.states[name])
            for name in first.states.keys() & second.states.keys()
            if not (may_share_entries and first.states[name].is_system_entry)
        )
    )


def list_established_lineages(states: Iterable[Bucket]) -> list[int]:
    """Return the clusters that others have merged into. The ring may have another's lineage."""
    names = (state.name for state in states if state.name.startswith(MERGE_PREFIX))
    return sorted({int(name.removeprefix(MERGE_PREFIX).partition("/")[0]) for name in names})


def select_revoked_unasked(records: Sequence[Bucket], states: Iterable[Bucket]) -> list[Bucket]:
    """Return the entries that the newest merge has revoked, unless an operator had consented."""
    stamp, terms, _ = _decode_records(records)
    revoked = [state for state in states if state.deleted and state.stamp == stamp + 1]
    return [] if terms is Terms.CONSENT else revoked


@attrs.frozen
class MergeRules:
    """Decides for two states of one name whether they need more than `Bucket.merge`."""

    stamp: int
    """The newest timestamp in either table when the clusters met."""

    interim_fingerprints: frozenset[bytes] = frozenset()
    facts: MergeFacts = attrs.field(default=NO_FACTS, eq=False)

    @classmethod
    def from_records(cls, records: Sequence[Bucket]) -> MergeRules:
        stamp, _, fingerprints = _decode_records(records)
        return cls(stamp, fingerprints)

    def is_restored_copy(self, state: Bucket) -> bool:
        """Return True for an interim bucket whose date may be that of the established one."""
        is_backdated = state.created_ms < wall_ms_of(state.made)
        return is_backdated and not state.is_system_entry and self.is_interim(state)

    def is_interim(self, state: Bucket) -> bool:
        return _fingerprint(state) in self.interim_fingerprints

    def resolve(self, first: Bucket, second: Bucket, now_ms: int) -> Bucket:
        """Return a state that outranks or equals the states of members of different lineages."""
        result = self._join(first, second, now_ms)
        older, newer = sorted((first, second), key=lambda state: state.made)
        if result.made == newer.made and _is_late(older, newer, self.stamp):
            is_copy = self.is_restored_copy(older)
            return admit_late_state(result, newer, older, self.facts, is_copy=is_copy)
        return result

    def _reconcile(self, established: Bucket, interim: Bucket, now_ms: int) -> Bucket:
        return reconcile(established, interim, after=self.stamp, now_ms=now_ms, facts=self.facts)

    def _join_recorded(self, first: Bucket, second: Bucket, now_ms: int) -> Bucket | None:
        """Return None unless the record of the merge lists exactly one of the states."""
        if self.is_interim(first) == self.is_interim(second):
            return None
        state, interim = (second, first) if self.is_interim(first) else (first, second)
        merged_state = first.merge(second)
        if state.made > self.stamp and merged_state.made == state.made:
            return merged_state  # It was reconciled, or has been recreated since.
        return self._reconcile(state, interim, now_ms)

    def _join(self, first: Bucket, second: Bucket, now_ms: int) -> Bucket:
        if result := self._join_recorded(first, second, now_ms):
            return result
        merged_state = first.merge(second)
        older, newer = sorted((first, second), key=lambda state: state.made)
        if older.made <= self.stamp < newer.made and older.generation <= newer.generation:
            # `newer` may derive from a member that lagged behind the one that has `older`.
            if older.since > newer.since:
                facts = attrs.evolve(self.facts, terms=Terms.UNION)  # Either side may have lagged.
                return reconcile(older, newer, after=self.stamp, now_ms=now_ms, facts=facts)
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
            return self._join_recorded(state, rival, now_ms) or self._reconcile(
                state, rival, now_ms
            )
        return incoming


class TableMergePlan(NamedTuple):
    rules: MergeRules
    reconciled: list[Bucket]
    """The states for which `Bucket.merge` does not suffice."""

    entries: list[Bucket]
    """The new system entries, which must be committed with them."""


def plan_table_merge(merge: Merge, now_ms: int, default_n: int) -> TableMergePlan:
    """Return the updates after which the tables can merge state by state."""
    established, interim, terms, _ = merge
    names = sorted(established.states.keys() & interim.states.keys())
    pairs = [(established.states[name], interim.states[name]) for name in names]
    states = (*established.states.values(), *interim.states.values())
    stamp = max((state.last_ballot for state in states), default=0)
    is_first_contact = not have_merged(established, interim)
    fingerprints = frozenset(map(_fingerprint, interim.states.values() if is_first_contact else ()))
    if records := [
        *_find_records(established, interim.lineage),
        *_find_records(interim, established.lineage),
    ]:
        stamp, terms, fingerprints = _decode_records(records)
    facts = MergeFacts(default_n, _collect_facts(established) | _collect_facts(interim), terms)
    rules = MergeRules(stamp, fingerprints, facts)
    reconciled = [
        state
        for first, second in pairs
        if first != second
        and (state := rules.resolve(first, second, now_ms)) != first.merge(second)
    ]
    if not is_first_contact:
        return TableMergePlan(rules, reconciled, [])
    entries = [
        *_make_records(merge, stamp),
        *_retire_admin_token(merge, stamp + 1),
        *_adjust_permissions(merge, reconciled, stamp + 1, facts),
        *_revoke_wide_credentials(merge, stamp + 1),
    ]
    return TableMergePlan(rules, reconciled, entries)


def preview_table(merge: Merge) -> dict[str, Bucket]:
    """Return the table after a merge, apart from its grace periods and replica counts."""
    plan = plan_table_merge(merge, now_ms=0, default_n=1)
    table = dict(merge.established.states)
    for state in (*plan.entries, *plan.reconciled, *merge.interim.states.values()):
        table[state.name] = state.merge(table.get(state.name, state))
    return table


def keep_missed_changes(
    local: Bucket, incoming: Bucket, rules: MergeRules, default_n: int
) -> Bucket:
    """Return `incoming` with the changes of `local` that a merge has missed.

    The member that met the other cluster may have lagged behind those that were absent.
    """
    is_copy = rules.is_restored_copy(local)
    is_reconciled = (
        local.made <= rules.stamp < incoming.made
        and not is_copy
        and 0 < local.generation <= incoming.generation
        and (local.created_ms, local.since) == (incoming.created_ms, incoming.since)
    )
    result = incoming
    if is_reconciled and incoming.exists and (local.exists or local.is_system_entry):
        result = incoming.merge(_rebase_changes(local, incoming))
    if _is_late(local, incoming, rules.stamp):
        return admit_late_state(result, incoming, local, MergeFacts(default_n), is_copy=is_copy)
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


def _make_records(merge: Merge, stamp: int) -> Iterator[Bucket]:
    """List the interim states, those of shared names first. Only these get further pages."""
    established, interim, terms, _ = merge
    names = sorted(interim.states, key=lambda name: (name not in established.states, name))
    shared_count = len(interim.states.keys() & established.states.keys())
    record_name = f"{MERGE_PREFIX}{established.lineage}/{interim.lineage}"
    for start in range(0, max(shared_count, 1), FINGERPRINTS_MAX):
        page = names[start : start + FINGERPRINTS_MAX]
        content = terms.value + b"".join(_fingerprint(interim.states[name]) for name in page)
        if established.used_ids == interim.used_ids == frozenset():
            content += _NO_FILES
        if start:  # The first page must be the newest record.
            yield _make_entry(f"{record_name}/+{start}", stamp - 1, content)
        else:
            yield _make_entry(record_name, stamp, content)


def _find_records(table: ClusterTable, lineage: int) -> Iterator[Bucket]:
    for name, state in table.states.items():
        if name.startswith(MERGE_PREFIX) and str(lineage) in name.split("/"):
            yield state


def _decode_records(records: Sequence[Bucket]) -> tuple[int, Terms, frozenset[bytes]]:
    """Return the timestamp, the terms and the interim states of the newest merge."""
    newest = max(records, key=lambda record: (record.stamp, record.name))
    pages = (record for record in records if record.name.startswith(newest.name + "/"))
    content = b"".join(record.properties.entry for record in (newest, *pages))
    starts = range(0, len(content), FINGERPRINT_BYTES)
    fingerprints = frozenset(content[start : start + FINGERPRINT_BYTES] for start in starts)
    terms = next((terms for terms in Terms if terms.value in fingerprints), Terms.UNION)
    return newest.stamp, terms, fingerprints - {terms.value}


def _distrusts_interim(merge: Merge) -> bool:
    """Return True if no credential that only the interim cluster has may reach all buckets."""
    return (merge.is_doubtful or merge.terms in (Terms.BLANK, Terms.CONSENT)) and any(
        name == ADMIN or name.startswith(ACCESS_KEY_PREFIX) for name in merge.established.states
    )


def _retire_admin_token(merge: Merge, stamp: int) -> Iterator[Bucket]:
    """Retire the interim token, or the node that has it in a file would install it again."""
    token = merge.interim.states.get(ADMIN)
    established_token = merge.established.states.get(ADMIN)
    if token is None or not (established_token or _distrusts_interim(merge)):
        return
    if established_token is None:
        yield replace(token, properties=BucketProperties()).delete(stamp)
    if established_token is None or established_token.properties.entry != token.properties.entry:
        yield _make_entry(FORMER_ADMIN + token.properties.entry.hex(), stamp)


def _revoke_wide_credentials(merge: Merge, stamp: int) -> Iterator[Bucket]:
    for name, state in merge.interim.states.items() if _distrusts_interim(merge) else ():
        if name in merge.established.states:
            continue
        if name == FIRST_KEY_ENTRY:
            yield state.change(stamp, BucketProperties())
        elif has_policy(state):
            yield state.delete(stamp)


def _adjust_permissions(
    merge: Merge,
    reconciled: Iterable[Bucket],
    stamp: int,
    facts: MergeFacts,
) -> Iterator[Bucket]:
    """Revoke interim permissions that would open established buckets or widen established keys.

    Those of an interim bucket that gets a new id follow it.
    """
    established, interim, terms, _ = merge
    distrusts_interim = _distrusts_interim(merge)
    established_ids: set[bytes] = set()
    new_ids = {}
    for state in reconciled:
        if not state.is_system_entry:
            older = established.states[state.name]
            younger = interim.states[state.name]
            established_ids |= older.stored_buckets().keys()
            admits_grants = facts.of(older).admits_grants_of(facts.of(younger))
            if younger.exists and (older.deleted or (admits_grants and terms is not Terms.CONSENT)):
                established_ids.discard(state.bucket_id)
                if younger.bucket_id != state.bucket_id:
                    new_ids[younger.bucket_id] = state.bucket_id
    for name, permission in interim.states.items():
        bucket_id = bucket_id_of_permission(name)
        if bucket_id is None or permission.deleted:
            continue
        if bucket_id in new_ids:
            yield _make_entry(name.replace(bucket_id.hex(), new_ids[bucket_id].hex(), 1), stamp)
        widens_key = not bucket_id and (
            distrusts_interim or holder_of_permission(name) in established.states
        )
        if name not in established.states and (widens_key or bucket_id in established_ids):
            yield permission.delete(stamp)
