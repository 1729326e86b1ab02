"""Reads a bucket with as few permissions as possible."""

from typing import Any

from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient

Json = dict[str, Any]


def fetch_settings(client: NodeClient, path: str, only: str, *, is_needed: bool = True) -> Json:
    """Return the settings that `only` names.

    Unless `is_needed`, return {} if the client may not read them.
    """
    accept = () if is_needed else (403,)
    response = client.request("GET", f"{path}/settings", {"only": only}, accept=accept)
    return dict(response.json()) if response.status == 200 else {}


def fetch_properties(client: NodeClient, path: str, *, is_changing: bool = False) -> Json:
    """Return a bucket's properties, or {} if the client may not see them.

    A client that `is_changing` them always gets them, or else a `Failure`.
    """
    try:
        return dict(client.request("GET", path).json())
    except Failure as failure:
        if not failure.is_refusal:
            raise
        if not is_changing:
            return {}
        # Whoever may change the properties sees them in the response.
        preview = client.request("PUT", path, body={"dry_run": True}, accept=(400,))
        if preview.status != 200:
            raise
        return dict(preview.json())
