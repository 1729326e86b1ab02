"""A question to all members, for an answer that also says who is missing in it."""

from __future__ import annotations

from typing import TypeVar

import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError, PeerFault
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.wire.message import PeerReply, PeerRequest

R = TypeVar("R", bound=PeerReply)


class SilentNode(msgspec.Struct, frozen=True):
    """A node, or one of its processes, whose part of the answer is missing."""

    node: str
    why: str


def count_members(view: ClusterView) -> int:
    """Return about how many members will reply, so that a question can limit each reply."""
    return max(len(view.ring.members), 1)


async def ask_all_members(
    view: ClusterView,
    clock: IReactorTime,
    question: PeerRequest,
    kind: type[R],
    seconds: float,
) -> tuple[dict[str, R], list[SilentNode]]:
    """Return the replies of all members by name, and those that gave none in so many `seconds`."""
    livenesses = {member.name: member.liveness for member in view.members()}
    asked = [name for name, liveness in livenesses.items() if liveness in ("alive", "suspect")]
    poll = Poll[str, PeerReply](clock)
    for name in asked:
        poll.ask(name, view.replica(name).call(question))
    await poll.wait(seconds)
    replies = {name: reply for name, reply in poll.answers.items() if isinstance(reply, kind)}
    missing = sorted({*view.layout.names(), *asked} - replies.keys())
    whys = (_why(poll.errors.get(name)) if name in asked else "is away" for name in missing)
    return replies, list(map(SilentNode, missing, whys))


def _why(error: BaseException | None) -> str:
    if isinstance(error, PeerFault):
        return error.detail
    return str(error).rstrip(".") if isinstance(error, DynamoError) else "did not answer in time"
