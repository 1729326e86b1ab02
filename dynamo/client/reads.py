"""Describes a file, or reads it into memory, while other clients may replace its siblings."""

from contextlib import suppress

from dynamo.client.download import Download, FileReplaced
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import SIBLING_STATUSES, NodeAnswer, NodeClient
from dynamo.client.node_release import RELEASE_ADVICE
from dynamo.client.paths import StoredPath
from dynamo.client.results import (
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


def stat_file(
    client: NodeClient, file: StoredPath, version: str | None, r: int | str | None
) -> FileStat:
    sibling = version
    for _ in range(RACES_MAX):
        head = _send_head(client, file.url_with(version=sibling, r=r))
        if head is not None:
            return parse_stat(file.key, head.headers)
        # Only a GET has an error code or a list of siblings. This one transfers no content.
        url = file.url_with(version=version, r=r)
        response = client.request(
            "GET", url, headers={"If-None-Match": "*"}, accept=SIBLING_STATUSES
        )
        has_siblings = response.status in SIBLING_STATUSES
        sibling = response.json()["versions"][0]["id"] if has_siblings else version
    raise contention_error(file)


def fetch_file(
    client: NodeClient, file: StoredPath, version: str | None, byte_range: str, r: int | str | None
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


def _read_siblings(client: NodeClient, file: StoredPath, r: int | str | None) -> FetchedFile:
    """Return a file with all its siblings."""
    response = _send_get(client, file.url_with(r=r))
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
