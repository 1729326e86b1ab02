"""The message by which a process asks another process of its host.

The processes of a host share the ports for clients. So the one that takes an operator's request
needs the others for a complete answer (`dynamo.features.multicore.processes`).
"""

from __future__ import annotations

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import HOSTS_AND_FEEDS


class HostAnswer(PeerReply, frozen=True, tag=95):
    """The reply to `HostQuestion`."""

    body: bytes
    """Each topic has its own format."""


class HostQuestion(PeerRequest[HostAnswer], frozen=True, tag=95):
    """Ask a process about a topic, or give it an order."""

    lane = RELAYS
    since = HOSTS_AND_FEEDS

    topic: str
    argument: str = ""


MESSAGES = (HostQuestion, HostAnswer)
