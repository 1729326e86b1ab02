"""Best-effort reads by which a write learns of versions that the issuer of its dot has missed."""

from __future__ import annotations

from collections.abc import Sequence

from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, join_contexts
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.wire.peer_messages import Read, ReadReply


async def read_and_merge(
    replication: ReplicationContext,
    record_id: RecordId,
    names: Sequence[str],
    *,
    latest: bool,
    whole: bool = False,
    wanted: Context | None = None,
) -> Record:
    """Read a key from all of `names`, and merge the records that arrive in time.

    Stop early if a response covers `target_context`.
    """

    def covers_target() -> bool:
        contexts = (reply.record.context for reply in requests.answers.values())
        return wanted is not None and any(join_contexts(c, wanted) == c for c in contexts)

    requests = Poll[str, ReadReply](replication.clock)
    op = Read(*record_id, whole, is_nested=True)
    for name in names:
        requests.ask(name, replication.view.replica(name).call(op))
    await requests.wait(2 * replication.optional_wait_s(names), covers_target)
    record = EMPTY
    for reply in requests.answers.values():
        record = record.merge(reply.record, latest=latest)
    return record
