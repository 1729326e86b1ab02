"""Describes a file, or reads it into memory, while other clients may replace its siblings."""

from contextlib import suppress

from .calls import NodeAnswer, url_of
from .download import Download, FileReplaced
from .failure import EXIT_NOT_FOUND, Failure
from .node_client import SIBLING_STATUSES, NodeClient
from .node_release import RELEASE_ADVICE
from .paths import Quorum, StoredPath, list_siblings, read_file
from .results import (
    ERROR_CLASSES,
    FetchedFile,
    FileStat,
    NotFound,
    contention_error,
    parse_multipart,
    parse_sibling,
    parse_stat,
)

RACES_MAX = 100
"""How often a read or an update starts over because another client has changed the file."""


def stat_file(client: NodeClient, file: StoredPath, version: str | None, r: Quorum) -> FileStat:
    sibling = version
    for _ in range(RACES_MAX):
        head = _send_head(client, url_of(read_file(file, sibling, r)))
        if head is not None:
            return parse_stat(file.key, head.headers)
        # Only a GET has an error code or a list of siblings. This one transfers no content.
        response = client.call(
            read_file(file, version, r), headers={"If-None-Match": "*"}, accept=SIBLING_STATUSES
        )
        has_siblings = response.status in SIBLING_STATUSES
        sibling = list_siblings(response)[0].id if has_siblings else version
    raise contention_error(file)


def fetch_file(
    client: NodeClient, file: StoredPath, version: str | None, byte_range: str, r: Quorum
) -> FetchedFile:
    if not (version or byte_range):
        return _read_siblings(client, file, r)
    for _ in range(RACES_MAX):
        with suppress(FileReplaced):
            download = Download(client, file, version, "version=", byte_range=byte_range, r=r)
            sibling = parse_sibling(download.headers, b"".join(download))
            # With a version, the node's context also covers siblings that were not read.
            context = "" if version else download.headers.get("X-Dynamo-Context", "")
            return FetchedFile((sibling,), context)
    raise contention_error(file)


def _send_head(client: NodeClient, url: str) -> NodeAnswer | None:
    """Return the response to a HEAD request if its status is 200."""
    try:
        response = client.request("HEAD", url)
    except Failure as failure:
        if failure.ends_all or failure.code:
            raise
        return None
    return response if response.status == 200 else None


def _read_siblings(client: NodeClient, file: StoredPath, r: Quorum) -> FetchedFile:
    """Return a file with all its siblings."""
    response = _send_get(client, url_of(read_file(file, r=r)))
    context = response.headers.get("X-Dynamo-Context", "")
    if response.status == 404:
        failure = client.make_failure(response)
        not_found = NotFound(failure.message, EXIT_NOT_FOUND, failure.code)
        not_found.context = context
        raise not_found if failure.code in ERROR_CLASSES else failure
    if response.status == 200:
        return FetchedFile((parse_sibling(response.headers, response.body),), context)
    if boundary := response.headers.get_boundary():
        return FetchedFile(parse_multipart(response.body, boundary), context)
    raise client.make_failure(response, f"The response lacks the siblings. {RELEASE_ADVICE}")


def _send_get(client: NodeClient, url: str) -> NodeAnswer:
    headers = {"Accept": "multipart/mixed, */*;q=0.5"}
    response = client.exchange(
        "GET", url, headers, lambda stream: NodeAnswer(stream.status, stream.headers, stream.read())
    )
    if response.status not in (200, 300, 404):
        raise client.make_failure(response)
    return response
