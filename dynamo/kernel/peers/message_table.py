"""The seam at which features add messages between nodes.

A feature lists its classes as `MESSAGES` in its `messages.py`, and `dynamo.node.messages` makes the
table of all. The functions that answer them go into `LocalReplica.handlers`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from dynamo.kernel.interfaces import Replica
from dynamo.kernel.wire import control_messages, peer_messages, redundancy_messages
from dynamo.kernel.wire.batches import BatchDecoder
from dynamo.kernel.wire.message import AnyRequest, PeerMessage, PeerReply, PeerRequest

Substitute = Callable[[Replica, Any], Deferred[Any]]
"""Gets the reply to a request from a member that does not know it, by sending an older one."""


class MessageTable:
    """The messages that a node knows: those of the kernel, and those `of_features`.

    Build it once, since any number of nodes can share it. Raises `TypeError` if a tag is used
    twice. `dynamo.features.first_release.substitutes` has the only `substitutes`.
    """

    def __init__(
        self,
        *of_features: Sequence[type[PeerMessage]],
        substitutes: Mapping[type[AnyRequest], Substitute] = {},
    ) -> None:
        lists = (
            peer_messages.MESSAGES,
            control_messages.MESSAGES,
            redundancy_messages.MESSAGES,
            *of_features,
        )
        self.kinds = tuple(kind for kinds in lists for kind in kinds)
        self.substitutes = substitutes
        requests = [kind for kind in self.kinds if issubclass(kind, PeerRequest)]
        replies = [kind for kind in self.kinds if issubclass(kind, PeerReply)]
        self.requests = BatchDecoder[AnyRequest](
            [kind for kind in requests if not kind.is_retired],
            [kind for kind in requests if kind.is_retired],
        )
        self.replies = BatchDecoder[PeerReply](
            [kind for kind in replies if not kind.is_retired],
            [peer_messages.ErrorReply, *(kind for kind in replies if kind.is_retired)],
        )


KERNEL_MESSAGES = MessageTable()
"""The table of a node without features."""
