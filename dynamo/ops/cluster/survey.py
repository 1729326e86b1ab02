"""Sends a request to all live members, and reports which members did not reply and why."""

from twisted.internet.interfaces import IReactorTime

from dynamo.api.fields import SilentNode
from dynamo.errors import DynamoError, PeerFault
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.ops.cluster.roster import describe_absence, list_all_members


def estimate_reply_count(view: ClusterView) -> int:
    """Estimate how many members will reply, so that callers can limit each reply's size."""
    return max(len(view.ring.members), 1)


async def query_all_members[Reply: PeerReply](
    view: ClusterView,
    clock: IReactorTime,
    request: PeerRequest[Reply],
    timeout_s: float,
) -> tuple[dict[str, Reply], list[SilentNode]]:
    """Return the replies by member name, and the members that failed or timed out."""
    live_members = [m.name for m in view.members() if m.liveness in ("alive", "suspect")]
    replies, errors = await query_members(view, clock, live_members, request, timeout_s)
    missing = sorted({*list_all_members(view), *live_members} - replies.keys())
    reasons = (
        _failure_reason(errors.get(name)) if name in live_members else describe_absence(view, name)
        for name in missing
    )
    return replies, list(map(SilentNode, missing, reasons, strict=False))


def _failure_reason(error: BaseException | None) -> str:
    if isinstance(error, PeerFault):
        return error.detail
    return str(error).rstrip(".") if isinstance(error, DynamoError) else "did not respond in time"
