"""One question to several members. If all are asked, the answer also says who is missing in it."""

from __future__ import annotations

from collections.abc import Iterable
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


async def ask_members(
    view: ClusterView,
    clock: IReactorTime,
    names: Iterable[str],
    question: PeerRequest,
    kind: type[R],
    seconds: float,
) -> tuple[dict[str, R], dict[str, BaseException]]:
    """Return the replies that these members give in so many `seconds`, and their errors."""
    poll = Poll[str, PeerReply](clock)
    for name in names:
        poll.ask(name, view.replica(name).call(question))
    await poll.wait(seconds)
    return {name: r for name, r in poll.answers.items() if isinstance(r, kind)}, poll.errors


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
    replies, errors = await ask_members(view, clock, asked, question, kind, seconds)
    missing = sorted({*view.layout.names(), *asked} - replies.keys())
    whys = (_why(errors.get(name)) if name in asked else "is away" for name in missing)
    return replies, list(map(SilentNode, missing, whys))


def _why(error: BaseException | None) -> str:
    if isinstance(error, PeerFault):
        return error.detail
    return str(error).rstrip(".") if isinstance(error, DynamoError) else "did not answer in time"
