"""Decodes batches as a node with all features does."""

from __future__ import annotations

from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.node.messages import PEER_MESSAGES


def decode_ops(data: bytes) -> list[PeerRequest]:
    return PEER_MESSAGES.requests.open(data)[1]


def decode_replies(data: bytes) -> list[PeerReply]:
    return PEER_MESSAGES.replies.open(data)[1]
