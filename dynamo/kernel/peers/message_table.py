"""The registry of peer message types.

Each feature exports `MESSAGES` from its `messages.py`, and `dynamo.node.messages` combines them.
Handlers are registered in `LocalReplica.handlers`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.kernel.interfaces import Replica
from dynamo.kernel.wire import control_messages, peer_messages, redundancy_messages, tree_messages
from dynamo.kernel.wire.batches import BatchDecoder
from dynamo.kernel.wire.message import AnyRequest, PeerMessage, PeerReply, PeerRequest

Substitute = Callable[[Replica, Any], Deferred[Any]]
"""Emulates a request with older messages, for a peer whose release does not support it."""


class MessageDecoderTable:
    """Decoders for the kernel's and the features' messages. Nodes may share one instance.

    Raises `TypeError` for a duplicate tag. Only `dynamo.features.first_release` has `substitutes`.
    """

    def __init__(
        self,
        *feature_types: Sequence[type[PeerMessage]],
        substitutes: Mapping[type[AnyRequest], Substitute] = {},
    ) -> None:
        type_lists = (
            peer_messages.MESSAGES,
            tree_messages.MESSAGES,
            control_messages.MESSAGES,
            redundancy_messages.MESSAGES,
            *feature_types,
        )
        self.message_types = tuple(cls for types in type_lists for cls in types)
        self.substitutes = substitutes
        requests = [cls for cls in self.message_types if issubclass(cls, PeerRequest)]
        replies = [cls for cls in self.message_types if issubclass(cls, PeerReply)]
        self.requests = BatchDecoder[AnyRequest](
            [cls for cls in requests if not cls.is_retired],
            [cls for cls in requests if cls.is_retired],
        )
        self.replies = BatchDecoder[PeerReply](
            [cls for cls in replies if not cls.is_retired],
            [peer_messages.ErrorReply, *(cls for cls in replies if cls.is_retired)],
        )


KERNEL_MESSAGES = MessageDecoderTable()
"""The message table of a node without features."""
