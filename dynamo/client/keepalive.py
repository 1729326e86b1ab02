"""Sends idempotent requests that may take minutes."""

import secrets
from collections.abc import Mapping
from typing import Any

from dynamo.client.attempts import BACKOFF_S, ROUNDS_MAX
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.common.bounds import backoff


def with_idempotency_key(headers: Mapping[str, str]) -> dict[str, str]:
    return {"Idempotency-Key": secrets.token_hex(16), **headers}


def post_with_keepalive(
    client: NodeClient, url: str, body: Any, headers: Mapping[str, str]
) -> NodeAnswer:
    """Send an idempotent POST, and return its result however long that takes.

    A slow node sends status 202 and spaces, and then the result or an error.
    """
    url += "&keepalive=true" if "?" in url else "?keepalive=true"
    headers = with_idempotency_key(headers)
    for attempt in range(ROUNDS_MAX):
        if attempt:
            client.timing.sleep(backoff(attempt - 1, BACKOFF_S))
        response = client.request("POST", url, body=body, headers=headers, has_keepalive=True)
        response = response._replace(body=response.body.strip())
        result = response.json()
        if "code" not in result:
            return response
        failure = client.make_failure(response._replace(status=result["status"]))
        failure.is_outcome_unknown |= attempt > 0
        if not failure.is_temporary:
            break
    raise failure
