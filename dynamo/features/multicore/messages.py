"""The message by which a process asks another process of its host.

The processes of a host share the ports for clients. So the one that takes an operator's request
needs the others for a complete answer (`dynamo.features.multicore.processes`). The message belongs
to `HOSTS_AND_FEEDS` of the protocol.
"""

from __future__ import annotations

from dynamo.kernel.wire.control_messages import PeerReply, PeerRequest


class HostQuestion(PeerRequest, frozen=True, array_like=True, tag=95):
    """Ask a process about a topic, or give it an order."""

    topic: str
    argument: str = ""


class HostAnswer(PeerReply, frozen=True, array_like=True, tag=95):
    """The reply to `HostQuestion`."""

    body: bytes
    """Each topic has its own format."""
