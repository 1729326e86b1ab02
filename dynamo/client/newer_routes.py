"""Requests that nodes before release 0.10.0 do not know, some of which may take minutes."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from dynamo.bounds import backoff
from dynamo.client.attempts import BACKOFF_S, ROUNDS_MAX
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.upload_limits import UPGRADE_ADVICE


def is_unknown_route(failure: Failure) -> bool:
    return failure.code in ("no_such_route", "method_not_allowed")


@contextmanager
def explain_old_node(action: str) -> Iterator[None]:
    """Replace the error for an unknown route. `action` is a phrase such as "move files"."""
    try:
        yield
    except Failure as failure:
        if not is_unknown_route(failure):
            raise
        raise Failure(
            f"This node is too old to {action}. {UPGRADE_ADVICE}",
            code=failure.code,
            ends_all=True,
            is_outcome_unknown=failure.is_outcome_unknown,
        ) from None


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
