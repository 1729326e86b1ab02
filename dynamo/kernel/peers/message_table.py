"""The registry of peer message types.

Each feature exports `MESSAGES` from its `messages.py`, and `dynamo.node.messages` combines them.
Handlers are registered in `LocalReplica.handlers`.
"""

from collections.abc import Sequence

from dynamo.kernel.wire import control_messages, peer_messages, redundancy_messages, tree_messages
from dynamo.kernel.wire.batches import BatchDecoder
from dynamo.kernel.wire.message import AnyRequest, PeerMessage, PeerReply, PeerRequest


class MessageDecoderTable:
    """Decoders for the kernel's and the features' messages. Nodes may share one instance.

    Raises `TypeError` for a duplicate tag.
    """

    def __init__(self, *feature_types: Sequence[type[PeerMessage]]) -> None:
        type_lists = (
            peer_messages.MESSAGES,
            tree_messages.MESSAGES,
            control_messages.MESSAGES,
            redundancy_messages.MESSAGES,
            *feature_types,
        )
        self.message_types = tuple(cls for types in type_lists for cls in types)
        requests = [cls for cls in self.message_types if issubclass(cls, PeerRequest)]
        replies = [cls for cls in self.message_types if issubclass(cls, PeerReply)]
        self.requests = BatchDecoder[AnyRequest](requests)
        self.replies = BatchDecoder[PeerReply](replies)


KERNEL_MESSAGES = MessageDecoderTable()
"""The message table of a node without features."""
