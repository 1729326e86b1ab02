"""Streaming downloads that resume after a lost connection."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from http.client import HTTPException, HTTPMessage, HTTPResponse, IncompleteRead
from typing import Any
from urllib.parse import quote

from blake3 import blake3

from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient, read_all
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import format_count, moment, printable, size

BLOCK = 256 * 1024

BREAKS_MAX = 100
"""The maximum number of times that a download is resumed."""

_DIGEST = re.compile(r'"([0-9a-f]{64})"')
"""Matches an ETag that is the BLAKE3 digest of the file."""


class FileReplaced(Exception):
    """The file was overwritten during the download, which must be restarted."""


class Download:
    """A stored file as an iterable of its bytes. It can be read once."""

    def __init__(
        self, client: NodeClient, place: StoredPath, version: str | None, option: str = "--version"
    ) -> None:
        """Start a download. `version` selects a sibling or an old version.

        Raise `Failure` if there is no such file, or if it has several siblings and none is named.
        That error tells the user to choose one with `option`.
        """
        self._client, self._place, self._option = client, place, option
        self._target = place.url + (f"?version={quote(version)}" if version else "")
        self._response = self._open({})
        self.headers: HTTPMessage = self._response.headers
        length = self.headers.get("Content-Length")
        if length is None:
            raise Failure("The response has no Content-Length. Connect to a node directly.")
        self.size = int(length)
        self.etag = self.headers["ETag"]

    def __iter__(self) -> Iterator[bytes]:
        """Yield the bytes. Raise `FileReplaced` if the file changes, or `Failure`."""
        received = breaks = 0
        digest = blake3()
        while received < self.size:
            try:
                block = self._response.read(min(BLOCK, self.size - received))
                if not block:
                    raise IncompleteRead(b"", self.size - received)
            except (OSError, HTTPException):
                breaks += 1
                if breaks > BREAKS_MAX:
                    raise Failure(
                        "The download failed because the connection was lost too often."
                    ) from None
                self._client.fail_over_now()
                self._resume_from(received)
                continue
            received += len(block)
            digest.update(block)
            yield block
        self._response.read()
        expected = _DIGEST.fullmatch(self.etag)
        if expected is not None and expected[1] != digest.hexdigest():
            raise FileReplaced

    def _resume_from(self, start: int) -> None:
        asked = {"Range": f"bytes={start}-", "If-Range": self.etag}
        self._response = self._open(asked)
        covered = self._response.headers.get("Content-Range", "")
        if self._response.status != 206 or not covered.startswith(f"bytes {start}-"):
            self._client.close()
            raise FileReplaced

    def _open(self, headers: Mapping[str, str]) -> HTTPResponse:
        response = self._client.exchange("GET", self._target, headers, lambda response: response)
        if response.status in (200, 206):
            return response
        answer = read_all(response)
        if answer.status == 300:
            failure = self._client.failure(answer, self._siblings(answer.json()["versions"]))
            failure.code = "siblings"
            raise failure
        raise self._client.failure(answer)

    def _siblings(self, versions: list[dict[str, Any]]) -> str:
        now = self._client.timing.wall()
        lines = [
            f"  {printable(each['id'])}  from {printable(each['node'])}, "
            f"{moment(each['modified'], now)}, {size(each['size'])}"
            for each in versions
        ]
        return (
            f"{self._place} has {format_count(len(versions), 'sibling')}, because clients wrote "
            f"it at the same time. Choose one with {self._option}:\n" + "\n".join(lines)
        )
