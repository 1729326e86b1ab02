"""The review of an outdated node in release 0.7.0, for the mutants of `of_recoveries`.

That release took one current owner's lack of a record as proof of a delete. Four faults had this
cause. Each record belongs to the situation of exactly one, and a mutant applies the former rule
only in its own. The journal is still replayed first, which frees nothing but deleted versions.
"""

from collections.abc import Collection
from functools import partial, reduce
from weakref import WeakKeyDictionary

import attrs

from dynamo.kernel.model import actors
from dynamo.kernel.model.outdated_records import is_safe_to_keep
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.rebalance.record_review import REPLY_TIMEOUT_S, RecordVerdict
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.peer_messages import Read

CLUSTER_RESTORE = "cluster-restore-hides-files"
LATE_NODE = "late-node-hides-new-writes"
LATE_VOLUMES = "late-volumes-lose-files"
EVICTION = "eviction-hides-offline-writes"


@attrs.define
class ProcessHistory:
    """What a node has learned since its start. A restart loses it."""

    epoch_bases: set[int] = attrs.field(factory=set)
    purge_stamp: int = 0
    """The timestamp of the latest purge that it has replayed."""

    def record_epoch(self, epoch: int) -> None:
        self.epoch_bases.add(epoch // actors.EPOCHS)

    def record_purge(self, stamp: int) -> None:
        self.purge_stamp = max(self.purge_stamp, stamp)

    def is_new_actor(self, actor: str) -> bool:
        """Return True if the actor belongs to an epoch that this process has started."""
        _, *numbers = actor.split("~")
        is_numbered = len(numbers) in (2, 3) and numbers[1].isdecimal()
        return is_numbered and int(numbers[1]) // actors.EPOCHS in self.epoch_bases


_HISTORIES: WeakKeyDictionary[object, ProcessHistory] = WeakKeyDictionary()


def find_history(node_state) -> ProcessHistory:
    """Return the history of a process. Its committer is the key, as a `NodeState` has no hash."""
    return _HISTORIES.setdefault(node_state.committer, ProcessHistory())


async def review_record(
    fault: str, reviewer, bucket_id: bytes, key: bytes, record: Record
) -> RecordVerdict | None:
    """Return the former verdict in the situation of `fault`, or None if the present one applies.

    The former waits for the operator are left out, so that a mutant fails only by hiding a file.
    """
    view = reviewer.view
    if not record.versions or _is_new_write(view, record):
        return None
    copies = reviewer.records.merkle_index.copies_of(bucket_id)
    owners = view.ring.owners(view.ring.partition(bucket_id, key), copies)
    other_owners = [name for name in owners if name != view.name]
    names = list(filter(view.is_healthy, other_owners))
    read = Read(bucket_id, key, full=False, strict=True, is_background=True)
    replies, _ = await query_members(view, reviewer.clock, names, read, REPLY_TIMEOUT_S)
    latest = reviewer.records.buckets.may_be_last_write_wins(bucket_id)
    merge = partial(Record.merge, latest=latest)
    owners_record = reduce(merge, (reply.record for reply in replies.values()), EMPTY)
    if _classify_record(reviewer, record, names) != fault:
        return None
    if is_safe_to_keep(record, owners_record, latest=latest):
        return RecordVerdict.KEEP
    if len(replies) < len(names):
        return RecordVerdict.RETRY
    if any(set(reply.awaiting) <= replies.keys() for reply in replies.values()):
        return RecordVerdict.SET_ASIDE
    if not all(map(reviewer.witnesses.is_recovering, replies)):
        return RecordVerdict.RETRY
    outdated_names = {name for name, peer in view.peers.by_name.items() if peer.is_outdated}
    return RecordVerdict.WAIT if set(other_owners) - {*names, *outdated_names} else None


def _is_new_write(view, record: Record) -> bool:
    """Return True for the only records that release 0.7.0 kept without asking."""
    history = find_history(view.identity.node_state)
    return not view.layouts.was_evicted and all(
        history.is_new_actor(version.actor) and not version.deleted for version in record.versions
    )


def _classify_record(reviewer, record: Record, owners: Collection[str]) -> str:
    """Return the fault that it would be to trust these owners' lack of the record."""
    view = reviewer.view
    panel = reviewer.witnesses
    if view.layouts.was_evicted:
        return EVICTION
    directories = {name: view.peers.by_name[name].member.identity for name in owners}
    has_new_disk = any(
        directory != panel.former_directories.get(name, directory)
        for name, directory in directories.items()
    )
    are_intact = bool(owners) and all(map(panel.is_witness, owners))
    if has_new_disk or (panel.history.was_absent and not are_intact):
        return LATE_VOLUMES
    purge_stamp = max(find_history(view.identity.node_state).purge_stamp, reviewer.gap_stamp)
    if purge_stamp and any(version.stamp > purge_stamp for version in record.versions):
        return LATE_NODE
    return CLUSTER_RESTORE
