"""Moves one file. The node deletes the source, because it knows what it has copied."""

from dynamo.client.failure import Failure
from dynamo.client.keepalive import post_with_keepalive
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.paths import StoredPath


def send_move(
    client: NodeClient,
    source: StoredPath,
    target: StoredPath,
    *,
    overwrite: bool,
    resume: bool = False,
) -> NodeAnswer:
    """Return the node's response, which `require_source_deleted` must then check."""
    body: dict[str, object] = source._asdict()
    if not overwrite:
        body["overwrite"] = False
    if resume:
        body["resume"] = True
    return post_with_keepalive(client, target.route_url("move"), body, {})


def require_source_deleted(response: NodeAnswer, target: StoredPath) -> None:
    if not response.json()["source_deleted"]:
        raise Failure(
            f"The file was written during the move, so it stays. {target} has its earlier content.",
            code="source_changed",
        )
