"""The causal context of a file, as the token that a client gets with a read.

The client sends it back with its next write, which then replaces exactly the versions that the
client has seen (Dynamo paper, §4.4).
"""

from __future__ import annotations

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.model.record import Context


def context_token(coordinator: Coordinator, found: ReadResult) -> str:
    """Return the token for what a read has found."""
    return coordinator.tokens.encode(found.record.context, found.bucket.bucket_id, found.key)


async def read_context(coordinator: Coordinator, token: str, bucket: str, key: str) -> Context:
    """Return the context in a token. Raise `BadRequest` if it is not one of this file."""
    found = await coordinator.find_bucket(bucket)
    return coordinator.tokens.decode(token, found.bucket_id, key)
