"""Sends concurrent requests to several members, and collects their responses."""

from collections.abc import Iterable, Mapping

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.wire.message import PeerReply, PeerRequest


async def gather_replies[T](
    clock: IReactorTime, calls: Mapping[str, Deferred[T]], timeout_s: float
) -> tuple[dict[str, T], dict[str, BaseException]]:
    """Return the responses and errors by member, omitting members that exceed the timeout."""
    requests = ScatterGather[str, T](clock)
    for name, call in calls.items():
        requests.track(name, call)
    await requests.wait(timeout_s)
    return dict(requests.responses), dict(requests.errors)


async def query_members[Reply: PeerReply](
    view: ClusterView,
    clock: IReactorTime,
    names: Iterable[str],
    request: PeerRequest[Reply],
    timeout_s: float,
) -> tuple[dict[str, Reply], dict[str, BaseException]]:
    """Send one request to all `names`. Return their responses and errors, by member."""
    calls = {name: view.replica(name).call(request) for name in names}
    return await gather_replies(clock, calls, timeout_s)
