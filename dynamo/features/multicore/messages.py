"""Peer messages that relay admin requests between the processes of a host (see `processes`)."""

from dynamo.kernel.wire.message import RELAYS, PeerReply, PeerRequest


class HostAnswer(PeerReply, frozen=True, tag=95):
    body: bytes
    """The response, in a format that depends on the topic."""


class HostQuestion(PeerRequest[HostAnswer], frozen=True, tag=95):
    """A query or command for another process of this host."""

    lane = RELAYS

    topic: str
    argument: str = ""


MESSAGES = (HostQuestion, HostAnswer)
