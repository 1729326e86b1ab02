"""Best-effort reads by which a write learns of versions that the issuer of its dot has missed."""

from collections.abc import Sequence

from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, join_contexts
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.wire.peer_messages import Read, ReadReply


async def read_and_merge(
    replication: ReplicationContext,
    record_id: RecordId,
    names: Sequence[str],
    *,
    keeps_latest: bool,
    with_body: bool = False,
    target_context: Context | None = None,
) -> Record:
    """Read a key from all of `names`, and merge the records that arrive in time.

    Stop early if a response covers `target_context`.
    """

    def covers_target() -> bool:
        contexts = (reply.record.context for reply in requests.responses.values())
        return target_context is not None and any(
            join_contexts(c, target_context) == c for c in contexts
        )

    requests = ScatterGather[str, ReadReply](replication.clock)
    op = Read(*record_id, with_body, is_nested=True)
    for name in names:
        requests.track(name, replication.view.replica(name).call(op))
    await requests.wait(2 * replication.optional_wait_s(names), covers_target)
    record = EMPTY
    for reply in requests.responses.values():
        record = record.merge(reply.record, latest=keeps_latest)
    return record
