"""Encodes a file's causal context (vector clock) as a token for clients.

A write that includes the token replaces exactly the siblings that were read (Dynamo paper, §4.4).
"""

from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult
from dynamo.kernel.model.record import Context, Version


def context_token(coordinator: Coordinator, read_result: ReadResult) -> str:
    """Return the causal context token for a read result."""
    return coordinator.tokens.encode(
        read_result.record.context, read_result.bucket.bucket_id, read_result.key
    )


def partial_context_token(
    coordinator: Coordinator, read_result: ReadResult, sibling: Version
) -> str:
    """Return a token that covers none of the siblings other than `sibling`.

    A context has no gaps. So it leaves out `sibling` too if its actor also wrote an earlier one.
    """
    context = dict(read_result.record.context)
    for version in read_result.record.versions:
        if version.write != sibling.write:
            context[version.actor] = min(context[version.actor], version.counter - 1)
    partial_context = {actor: counter for actor, counter in context.items() if counter}
    return coordinator.tokens.encode(partial_context, read_result.bucket.bucket_id, read_result.key)


async def decode_context_token(
    coordinator: Coordinator, token: str, bucket_name: str, key: str
) -> Context:
    """Decode a context token. Raise `BadRequest` if it is invalid or belongs to another file."""
    bucket = await coordinator.find_bucket(bucket_name)
    return coordinator.tokens.decode(token, bucket.bucket_id, key)


async def read_context(
    request: Request, coordinator: Coordinator, bucket: str, key: str
) -> Context | None:
    """Decode a request's `X-Dynamo-Context`, if it has one."""
    token = request.header(b"x-dynamo-context")
    return None if token is None else await decode_context_token(coordinator, token, bucket, key)
