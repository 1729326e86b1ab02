"""Per-key resource limits, so that one access key cannot starve the others.

A connection carries one request at a time, so the connection limit also bounds concurrency.
"""

from dynamo.errors import Overloaded
from dynamo.http.request import Request
from dynamo.runtime.byte_source import LARGE_READ


def enforce_key_limits(request: Request, key_id: str, share: float) -> None:
    """Raise `Overloaded` if a key uses more than the fraction `share` of connections or memory."""
    connections = request.site.connections
    memory = request.site.budget
    connections.assign_key(request.channel, key_id)
    if not connections.enforce_key_limit(key_id, int(connections.limit * share)):
        raise Overloaded("connection limit per access key")
    bytes_max = memory.limit * share
    if memory.used <= bytes_max:
        return  # Total usage is within the limit, so this key's is too.
    channels = connections.list_by_key(key_id)
    key_bytes = sum(channel.charged_bytes + LARGE_READ * channel.is_busy for channel in channels)
    if key_bytes > bytes_max:
        raise Overloaded("memory budget per access key")
