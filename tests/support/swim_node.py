"""A node of `tests.support.swim_network`, and the invariants that its SWIM machine must keep."""

from collections import deque
from collections.abc import Callable
from typing import Any

import attrs

from dynamo.kernel.gossip.datagram_codec import GossipCodec
from dynamo.kernel.gossip.swim import suspicion
from dynamo.kernel.gossip.swim.broadcast_queue import QUEUE_MAX
from dynamo.kernel.gossip.swim.effects import MemberChanged
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord


@attrs.frozen
class Seen:
    """An event that one node (`observer`) reported about the member `name`."""

    at: float
    observer: str
    event: str
    name: str
    cause: str


@attrs.define
class Node:
    """A process with its SWIM machine, its disk and its address."""

    name: str
    address: str
    swim: SwimMachine
    codec: GossipCodec
    disk: dict[str, Any]
    running: bool = True
    paused_until: float = 0.0
    held_until: float = 0.0
    woken: float = -1.0
    inbox: deque[tuple[str, bytes]] = attrs.field(factory=deque)
    outbox: list[Callable[[], None]] = attrs.field(factory=list)
    late: list[Callable[[], None]] = attrs.field(factory=list)
    highest: dict[str, tuple[int, int]] = attrs.field(factory=dict)
    """The highest claim seen of each member."""
    checked: tuple[MemberRecord, ...] = ()
    """The members at the last check."""
    suspected: dict[str, tuple[float, int]] = attrs.field(factory=dict)
    refused: set[str] = attrs.field(factory=set)
    stopped: str = ""
    stalled: float = 0.0


def check_invariants(node: Node, now: float) -> None:
    """Check what must hold after each call on a machine.

    It does not believe itself dead, its queue is bounded, its timer is not in the past, and no
    member's incarnation went down.
    """
    swim = node.swim
    assert swim.me.liveness in (Liveness.ALIVE, Liveness.LEFT), "believes itself dead"
    assert swim.pending_updates <= QUEUE_MAX
    assert swim.wake_at >= now, "an alarm was set in the past"
    members = swim.members()
    if members == node.checked:
        return
    node.checked = members
    for member in members:
        held = node.highest.get(member.name, (-1, -1))
        if member.claim != held:
            assert member.claim > held, f"{node.name}: incarnation of {member.name} fell"
            node.highest[member.name] = member.claim


def check_verdict(node: Node, effect: MemberChanged, now: float) -> None:
    """Check that the node suspected a member long enough before it declared it dead.

    The time in which the process was paused does not count. Notices round that time, so a small
    difference is allowed.
    """
    if "suspected for" in effect.cause:
        begun, count = node.suspected[effect.member.name]
        settings = node.swim.settings
        low, _ = suspicion.timeout_bounds(settings, max(1, count - 1))
        low *= settings.refused_share if effect.member.name in node.refused else 1
        assert now - node.stalled - begun >= low - 1e-2, effect
