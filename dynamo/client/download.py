"""Streaming downloads that resume after a lost connection."""

import re
from collections.abc import Iterator, Mapping

from blake3 import blake3

from .. import api
from ..text.phrases import escape_control_chars, format_count, render_local_time, render_size
from .calls import url_of
from .failure import Failure
from .node_client import BLOCK_BYTES, SIBLING_STATUSES, NodeClient, read_all
from .paths import Quorum, StoredPath, list_siblings, read_file
from .request_headers import format_range
lazy from .transport import StreamedResponse

RESUMES_MAX = 100
"""The maximum number of times that a download is resumed."""

RESTARTS_MAX = 5
"""How often a copy starts over because its source was overwritten."""

_DIGEST = re.compile(r'"([0-9a-f]{64})"')
"""Matches an ETag that is the BLAKE3 digest of the file."""


class FileReplaced(Exception):
    """The file was overwritten during the download, which must be restarted."""


class Download:
    """A stored file as an iterable of its bytes. It can be read once."""

    def __init__(
        self,
        client: NodeClient,
        path: StoredPath,
        version: str | None,
        version_option: str = "--version",
        *,
        byte_range: str = "",
        r: Quorum = None,
    ) -> None:
        """Start a download. `version` selects a sibling or an old version.

        `byte_range` is the value of a Range header, and `r` the read quorum.
        Raise `Failure` if there is no such file, or if it has several siblings and none is named.
        That error tells the user to choose one with `version_option`.
        """
        self._client = client
        self.path = path
        self._version = version
        self._r = r
        self._version_option = version_option
        self._target = url_of(read_file(path, version or None, r))
        self._response = self._open({"Range": byte_range} if byte_range else {})
        self.headers = self._response.headers
        length = self.headers.get("Content-Length")
        if length is None:
            raise Failure("The response has no Content-Length. Connect to a node directly.")
        self.size = int(length)
        self.etag = self.headers["ETag"]
        self._offset = _range_start(self._response)
        if byte_range and self.size and self._offset is None:
            raise Failure("The server ignored the byte range. Connect to a node directly.")

    def __iter__(self) -> Iterator[bytes]:
        """Yield the bytes. Raise `FileReplaced` if the file changes, or `Failure`."""
        try:
            yield from self._read_blocks()
        finally:
            self._response.close()

    def close(self) -> None:
        """Abandon the rest."""
        self._response.close()

    def restart_at(self, offset: int) -> Download:
        """Close this download, and return one from `offset` to the end of the same content.

        Only if the file has changed is its version named, because that may need more permissions.
        """
        self.close()
        try:
            return self._open_same_content(offset, self._version)
        except Failure as failure:
            if failure.code in ("no_such_file", "siblings") and (old := self._find_version(offset)):
                return old
            raise
        except FileReplaced:
            if old := self._find_version(offset):
                return old
            raise

    def _find_version(self, offset: int) -> Download | None:
        """Return the rest of a replaced file, if it is still readable as a version or a sibling."""
        version = self.headers.get("X-Dynamo-Version")
        if self._version or not version:
            return None
        try:
            return self._open_same_content(offset, version)
        except FileReplaced:
            return None
        except Failure as failure:
            if failure.is_temporary:
                raise
            return None

    def _open_same_content(self, offset: int, version: str | None) -> Download:
        try:
            download = Download(
                self._client,
                self.path,
                version,
                self._version_option,
                byte_range=format_range(offset, None),
                r=self._r,
            )
        except Failure as failure:
            if failure.code == "unsatisfiable_range":
                raise FileReplaced from None
            raise
        if download.etag != self.etag:
            download.close()
            raise FileReplaced
        return download

    def _read_blocks(self) -> Iterator[bytes]:
        received_bytes = resumes = 0
        digest = blake3()
        while received_bytes < self.size:
            try:
                block = self._response.read(min(BLOCK_BYTES, self.size - received_bytes))
            except OSError:
                block = b""
            if not block:
                resumes += 1
                if resumes > RESUMES_MAX:
                    raise Failure("The download failed because the connection was lost too often.")
                self._client.fail_over(self._response.node)
                self._resume_from(received_bytes)
                continue
            received_bytes += len(block)
            digest.update(block)
            yield block
        self._response.read()
        etag_match = _DIGEST.fullmatch(self.etag)
        if etag_match and self._offset is None and etag_match[1] != digest.hexdigest():
            raise FileReplaced

    def _resume_from(self, received_bytes: int) -> None:
        start = (self._offset or 0) + received_bytes
        end = "" if self._offset is None else self._offset + self.size - 1
        self._response = self._open({"Range": f"bytes={start}-{end}", "If-Range": self.etag})
        if _range_start(self._response) != start:
            raise FileReplaced

    def _open(self, headers: Mapping[str, str]) -> StreamedResponse:
        return self._client.exchange("GET", self._target, headers, self._require_content_response)

    def _require_content_response(self, response: StreamedResponse) -> StreamedResponse:
        if response.status in (200, 206):
            return response
        error_response = read_all(response)
        if error_response.status in SIBLING_STATUSES:
            failure = self._client.make_failure(
                error_response, self._describe_siblings(list_siblings(error_response))
            )
            failure.code = "siblings"
            raise failure
        raise self._client.make_failure(error_response)

    def _describe_siblings(self, versions: list[api.files.SiblingJson]) -> str:
        now = self._client.timing.wall()
        lines = [
            f"  {escape_control_chars(version.id)}  from "
            f"{escape_control_chars(version.node)}, "
            f"{render_local_time(version.modified, now)}, {render_size(version.size)}"
            for version in versions
        ]
        return (
            f"{self.path} has {format_count(len(versions), 'sibling')}, because clients wrote "
            f"it at the same time. Choose one with {self._version_option}:\n" + "\n".join(lines)
        )


def overwritten_error() -> Failure:
    return Failure("The file was repeatedly overwritten during the copy. Try again later.")


def _range_start(response: StreamedResponse) -> int | None:
    """Return the offset of a partial response in its file, or None for a whole file."""
    range_match = re.match(r"bytes (\d+)-", response.headers.get("Content-Range", ""))
    return int(range_match[1]) if range_match and response.status == 206 else None
