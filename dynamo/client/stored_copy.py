"""Copies a file within the store: on the server if possible, and otherwise through this client."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Literal

from .. import api
from ..api.files import StoredFileJson
from .calls import Answer
from .download import RESTARTS_MAX, Download, FileReplaced, overwritten_error
from .failure import EXIT_DENIED, Failure
from .keepalive import post_with_keepalive, with_idempotency_key
from .multipart import UploadTarget
from .paths import StoredPath, read_file, with_w
from .results import stored_headers
from .upload import Uploader, verify_etag
from .upload_source import ProgressCallback, StreamSource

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
        self.warnings: list[str] = []
        """What a copy of a file onto itself has not kept."""

    def run(self, on_progress: ProgressCallback, *, tags: bool = False) -> Answer[StoredFileJson]:
        """Copy the content, the stored headers and the metadata. Only the server copies `tags`."""
        try:
            return self._copy_on_server(on_progress, tags)
        except Failure as failure:
            if self._can_relay_unanswered(failure):
                with suppress(Failure):  # The first error says that the outcome is unknown.
                    if not (tags and self._may_have_tags()):
                        return self._relay(self._target, on_progress)
                raise
            if not _can_relay(failure) or (tags and self._may_have_tags()):
                raise
        if tags and self._source == self._target.path:
            return self._relay_onto_itself(on_progress)
        return self._relay(self._target, on_progress)

    def rewrite(self, on_progress: ProgressCallback) -> Answer[StoredFileJson]:
        """Copy a file onto itself with all attributes, or warn of those that it may lose."""
        try:
            return self._copy_on_server(on_progress, "keep")
        except Failure as failure:
            if not _can_relay(failure):
                raise
        return self._relay_onto_itself(on_progress)

    def _copy_on_server(
        self, on_progress: ProgressCallback, tags: bool | Literal["keep"]
    ) -> Answer[StoredFileJson]:
        is_conditional = bool(self._target.select_headers(for_completion=True))
        if self._source == self._target.path and not is_conditional:
            self._add_context()
        headers = dict(self._headers)
        source = api.copies.CopySourceJson(
            *self._source,
            version=self._version,
            tags=tags,
            content_type=headers.pop("content-type", None),
            cache_control=headers.pop("cache-control", None),
        )
        options = with_w(api.copies.CopyQuery(), self._target.query.get("w"))
        copy = api.copies.copy_file(*self._target.path, options, source)
        response = post_with_keepalive(self._client, copy, headers)
        on_progress(response.value.size)
        self.warnings += response.value.warnings or []
        return response

    def _can_relay_unanswered(self, failure: Failure) -> bool:
        """Return True if a proxy has brought no response, and the copy has no condition.

        A proxy that buffers responses withholds the keepalives, and may then time out.
        """
        if self._source == self._target.path or self._target.select_headers(for_completion=True):
            return False
        is_unanswered = failure.is_temporary and failure.code in ("", "unreachable")
        return is_unanswered and failure.is_outcome_unknown

    def _add_context(self) -> None:
        read = read_file(self._source, self._version)
        response = self._client.call(read, headers={"If-None-Match": "*"})
        if context := response.headers["X-Dynamo-Context"]:
            self._headers["X-Dynamo-Context"] = context

    def _may_have_tags(self) -> bool:
        if self._version:
            return True
        return bool(self._client.call(api.files.get_tags(*self._source)).value.tags)

    def _download(self) -> Download:
        return Download(self._client, self._source, self._version, self._version_option)

    def _relay_onto_itself(self, on_progress: ProgressCallback) -> Answer[StoredFileJson]:
        target = self._target._replace(query={**self._target.query, "keep_attributes": True})
        self.warnings.append(
            "The node could not make this copy, so the content was uploaded again. That drops an "
            "ACL, and does not bring back the tags or encryption of an old version."
        )
        return self._relay(target, on_progress)

    def _relay(self, target: UploadTarget, on_progress: ProgressCallback) -> Answer[StoredFileJson]:
        for _ in range(RESTARTS_MAX):
            with suppress(FileReplaced):
                return self._relay_once(target, on_progress)
        raise overwritten_error()

    def _relay_once(
        self, target: UploadTarget, on_progress: ProgressCallback
    ) -> Answer[StoredFileJson]:
        file = self._download()
        target = target._replace(headers=stored_headers(file.headers) | self._headers)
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
            verify_etag(response.value.etag, file.etag.strip('"'))
            return response
        source = StreamSource(read_blocks())
        return uploader.upload_parts(source, target, on_progress, file.size, str(self._source))


def _can_relay(failure: Failure) -> bool:
    if failure.ends_all or failure.is_temporary:
        return False
    is_denied = failure.exit_code == EXIT_DENIED
    return is_denied or failure.code in _RELAYED_CODES
