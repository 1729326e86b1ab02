"""Encodes a file's causal context (vector clock) as a token for clients.

A write that includes the token replaces exactly the siblings that were read (Dynamo paper, §4.4).
"""

from __future__ import annotations

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.model.record import Context, Version


def context_token(coordinator: Coordinator, found: ReadResult) -> str:
    """Return the causal context token for a read result."""
    return coordinator.tokens.encode(found.record.context, found.bucket.bucket_id, found.key)


def partial_context_token(coordinator: Coordinator, found: ReadResult, shown: Version) -> str:
    """Return a token that covers none of the siblings other than `shown`.

    A context has no gaps. So it leaves out `shown` too if its actor also wrote an earlier sibling.
    """
    context = dict(found.record.context)
    for version in found.record.versions:
        if version.write != shown.write:
            context[version.actor] = min(context[version.actor], version.counter - 1)
    covered = {actor: counter for actor, counter in context.items() if counter}
    return coordinator.tokens.encode(covered, found.bucket.bucket_id, found.key)


async def read_context(coordinator: Coordinator, token: str, bucket: str, key: str) -> Context:
    """Decode a context token. Raise `BadRequest` if it is invalid or belongs to another file."""
    found = await coordinator.find_bucket(bucket)
    return coordinator.tokens.decode(token, found.bucket_id, key)
