"""Sends idempotent requests that may take minutes."""

import secrets
from collections.abc import Mapping

from ..api.route import Call
from ..common.bounds import backoff
from .attempts import BACKOFF_S, ROUNDS_MAX
from .calls import Answer, NodeAnswer
from .node_client import NodeClient


def with_idempotency_key(headers: Mapping[str, str]) -> dict[str, str]:
    return {"Idempotency-Key": secrets.token_hex(16), **headers}


def post_with_keepalive[R](
    client: NodeClient, call: Call[R], headers: Mapping[str, str]
) -> Answer[R]:
    """Send an idempotent POST, and return its result however long that takes.

    A slow node sends status 202 and spaces, and then the result or an error.
    """
    call = call.with_query(keepalive=True)
    headers = with_idempotency_key(headers)
    for attempt in range(ROUNDS_MAX):
        if attempt:
            client.timing.sleep(backoff(attempt - 1, BACKOFF_S))
        status, fields, body = client.call(call, headers=headers, has_keepalive=True)
        response = NodeAnswer(status, fields, body.strip())
        result = response.json()
        if "code" not in result:
            return Answer(call, response)
        failure = client.make_failure(response._replace(status=result["status"]))
        failure.is_outcome_unknown |= attempt > 0
        if not failure.is_temporary:
            break
    raise failure
