"""Moves one file. The node deletes the source, because it knows what it has copied."""

from .. import api
from .calls import Answer
from .failure import Failure
from .keepalive import post_with_keepalive
from .node_client import NodeClient
from .paths import StoredPath


def send_move(
    client: NodeClient,
    source: StoredPath,
    target: StoredPath,
    *,
    overwrite: bool,
    resume: bool = False,
) -> Answer[api.copies.MovedFile]:
    """Return the node's response, which `require_source_deleted` must then check."""
    body = api.copies.MoveSource(*source, overwrite=bool(overwrite), resume=resume)
    return post_with_keepalive(client, api.copies.move_file(*target, {}, body), {})


def require_source_deleted(response: Answer[api.copies.MovedFile], target: StoredPath) -> None:
    if not response.value.source_deleted:
        raise Failure(
            f"The file was written during the move, so it stays. {target} has its earlier content.",
            code="source_changed",
        )
