"""Copies a file within the store: on the server if possible, and otherwise through this client."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from dynamo.client.download import RESTARTS_MAX, Download, FileReplaced, overwritten_error
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.multipart import UploadTarget
from dynamo.client.newer_routes import is_unknown_route, post_with_keepalive, with_idempotency_key
from dynamo.client.node_client import NodeAnswer
from dynamo.client.paths import StoredPath
from dynamo.client.results import stored_headers
from dynamo.client.upload import Uploader, verify_etag
from dynamo.client.upload_source import ProgressCallback, StreamSource

_RELAYED_CODES = ("", "too_large", "not_implemented", "concurrent_versions")
"""Errors of the server's copy that a GET and a PUT may avoid, or explain better. A proxy's error
has no code."""


class StoredCopy:
    """One copy. If source and target are the same, the sibling `version` replaces all others."""

    def __init__(
        self,
        uploader: Uploader,
        source: StoredPath,
        target: UploadTarget,
        version: str | None,
        version_option: str = "--version",
    ) -> None:
        self._uploader = uploader
        self._client = uploader.client
        self._source = source
        # Both ways have one key, since an attempt of the first may have taken effect.
        self._headers = with_idempotency_key(target.headers)
        self._target = target
        self._version = version or None
        self._version_option = version_option

    def run(self, on_progress: ProgressCallback, *, tags: bool = False) -> NodeAnswer:
        """Copy the content, the stored headers and the metadata. Only the server copies `tags`."""
        if self._source == self._target.path and not self._target.headers:
            self._add_context()
        body: dict[str, object] = {**self._source._asdict(), "tags": tags}
        if self._version:
            body["version"] = self._version
        try:
            url = self._target.url("copy")
            response = post_with_keepalive(self._client, url, body, self._headers)
        except Failure as failure:
            if not _can_relay(failure) or (tags and self._may_have_tags()):
                raise
        else:
            on_progress(response.json()["size"])
            return response
        for _ in range(RESTARTS_MAX):
            with suppress(FileReplaced):
                return self._relay(on_progress)
        raise overwritten_error()

    def _add_context(self) -> None:
        url = self._source.url_with(version=self._version)
        response = self._client.request("GET", url, headers={"If-None-Match": "*"})
        if context := response.headers["X-Dynamo-Context"]:
            self._headers["X-Dynamo-Context"] = context

    def _may_have_tags(self) -> bool:
        if self._version:
            return True
        return bool(self._client.request("GET", self._source.route_url("tags")).json()["tags"])

    def _download(self) -> Download:
        return Download(self._client, self._source, self._version, self._version_option)

    def _relay(self, on_progress: ProgressCallback) -> NodeAnswer:
        file = self._download()
        target = self._target._replace(headers=stored_headers(file.headers) | self._headers)
        unread_downloads = [file]

        def read_blocks() -> Iterator[bytes]:
            download = unread_downloads.pop() if unread_downloads else self._download()
            if download.etag != file.etag:
                raise FileReplaced
            yield from download

        uploader = self._uploader
        if not uploader.needs_parts(file.size) and (
            response := uploader.put_whole(target, read_blocks, file.size, on_progress)
        ):
            verify_etag(response.json()["etag"], file.etag.strip('"'))
            return response
        source = StreamSource(read_blocks())
        return uploader.upload_parts(source, target, on_progress, file.size, str(self._source))


def _can_relay(failure: Failure) -> bool:
    if failure.ends_all or failure.is_temporary:
        return False
    is_denied = failure.exit_code == EXIT_DENIED
    return is_denied or is_unknown_route(failure) or failure.code in _RELAYED_CODES
