"""Limits for the clients of one access key, so that they cannot use up what all clients share.

The number of connections also limits the requests in progress, because a connection carries one at
a time.
"""

from __future__ import annotations

from dynamo.errors import Overloaded
from dynamo.http.request import Request
from dynamo.runtime.byte_source import LARGE_READ


def admit(request: Request, key_id: str, share: float) -> None:
    """Raise `Overloaded` if the clients of a key use more than this part of what all share."""
    connections, memory = request.site.connections, request.site.budget
    connections.assign(request.channel, key_id)
    if not connections.make_room_for(key_id, int(connections.limit * share)):
        raise Overloaded("connection limit per access key")
    most = memory.limit * share
    if memory.used <= most:
        return  # One key cannot have more than all together.
    held = connections.of_key(key_id)
    if sum(channel.counted + LARGE_READ * channel.is_busy for channel in held) > most:
        raise Overloaded("memory budget per access key")
