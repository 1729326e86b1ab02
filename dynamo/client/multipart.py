"""One multipart upload: its parallel parts, and its completion.

The calling thread reads the source in order, so files and pipes are alike. Each part stays in
memory until a thread has stored it, and `NodeClient` repeats it like any other request.
"""

import hashlib
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from queue import SimpleQueue
from threading import Lock, Thread
from typing import NamedTuple

from .. import api
from ..api.files import KeepAttributes, LimitedPutQuery, StoredFileJson
from ..api.route import Call
from .calls import Answer
from .failure import EXIT_TEMPFAIL, Failure
from .keepalive import post_with_keepalive
from .node_client import NodeClient
from .paths import StoredPath, with_w
from .upload_limits import MIB
from .upload_source import ProgressCallback, StreamSource, report_progress

CONCURRENT_PARTS = 6
MEMORY_BYTES_MAX = 160 * MIB
"""The total size of the parts in memory. A larger part is sent alone."""

_COMPLETION_HEADERS = ("x-dynamo-context", "if-match", "if-none-match", "idempotency-key")


class UploadTarget(NamedTuple):
    """A file to write, with the headers and the query that a single PUT would have."""

    path: StoredPath
    headers: Mapping[str, str] = frozendict()
    query: LimitedPutQuery = LimitedPutQuery()

    @property
    def put(self) -> Call[StoredFileJson]:
        return api.files.put_object(*self.path, self.query)

    def select_headers(self, *, for_completion: bool) -> dict[str, str]:
        """Return the headers that concern the write, or else those that describe the file."""
        return {
            name: value
            for name, value in self.headers.items()
            if (name.lower() in _COMPLETION_HEADERS) == for_completion
        }


def create_upload(client: NodeClient, target: UploadTarget, idempotency_key: str) -> str:
    """Return the id of the unfinished upload with this key, or of a new one."""
    query: KeepAttributes = {"keep_attributes": True} if target.query.get("keep_attributes") else {}
    headers = target.select_headers(for_completion=False) | {"Idempotency-Key": idempotency_key}
    with _translate_replaced_error():
        return client.call(
            api.uploads.create_upload(*target.path, query), headers=headers
        ).value.upload


@contextmanager
def _translate_replaced_error() -> Iterator[None]:
    """Callers take `replaced` for a stored file, which only a completion can produce."""
    try:
        yield
    except Failure as failure:
        if failure.code != "replaced":
            raise
        message = "Another client has changed or removed this upload. Try again."
        raise Failure(message, EXIT_TEMPFAIL, "contended") from None


class MultipartUpload:
    def __init__(
        self,
        client: NodeClient,
        target: UploadTarget,
        upload_id: str,
        on_progress: ProgressCallback,
    ) -> None:
        self._client = client
        self._target = target
        self._id = upload_id
        self._w = target.query.get("w")
        self._on_progress = on_progress
        self.part_count = 0
        self.size = 0
        """The bytes that have been taken from the source."""

        self._earlier_parts: dict[int, api.uploads.StoredPart] = {}
        self._stored_parts: dict[int, api.uploads.StoredPart] = {}
        self._running_sizes: dict[int, int] = {}
        self._outcomes = SimpleQueue[api.uploads.StoredPart | BaseException]()
        self._progress_lock = Lock()
        self._sent_by_part: dict[int, int] = {}
        self._sent_bytes = 0
        self._is_stopped = False

    def find_earlier_parts(self) -> int:
        """Fetch the parts of an interrupted attempt, and return their total size."""
        listing = api.uploads.list_parts(*self._target.path, {"upload": self._id})
        parts = self._client.call(listing).value.parts
        self._earlier_parts = {part.number: part for part in parts}
        return sum(part.size for part in parts)

    def adopt_first_part(self, part: api.uploads.StoredPart) -> None:
        """Count the part that the request which created this upload has stored."""
        self._stored_parts[1] = part
        self.part_count = 1
        self.size = part.size
        self._sent_bytes = part.size

    def start_part(self, source: StreamSource, max_bytes: int) -> None:
        """Wait for room, read the next part and start to send it. Raise an earlier part's error."""
        while self._running_sizes and (
            not self._outcomes.empty()
            or len(self._running_sizes) >= CONCURRENT_PARTS
            or sum(self._running_sizes.values()) + max_bytes > MEMORY_BYTES_MAX
        ):
            self._wait_for_part()
        blocks = list(source.take(max_bytes))
        size = sum(map(len, blocks))
        self.part_count += 1
        self.size += size
        self._running_sizes[self.part_count] = size
        # If the program is interrupted, it does not wait for this thread.
        Thread(target=self._run_part, args=(self.part_count, blocks), daemon=True).start()

    def complete(self) -> Answer[StoredFileJson]:
        while self._running_sizes:
            self._wait_for_part()
        parts = [
            api.uploads.ChosenPart(number, part.etag, part.size)
            for number, part in sorted(self._stored_parts.items())
        ]
        completion = api.uploads.complete_upload(
            *self._target.path,
            with_w(api.uploads.CompletionQuery(upload=self._id), self._w),
            api.uploads.ChosenParts(parts, self.size),
        )
        headers = self._target.select_headers(for_completion=True)
        return post_with_keepalive(self._client, completion, headers)

    def stop(self) -> None:
        """End the running parts at their next block, and report no more progress."""
        with self._progress_lock:
            self._is_stopped = True

    def abort(self) -> None:
        """Try to remove the stored parts. Otherwise they expire."""
        with suppress(Failure):
            self._client.call(api.uploads.delete_upload(*self._target.path, {"upload": self._id}))

    def _wait_for_part(self) -> None:
        outcome = self._outcomes.get()
        if isinstance(outcome, BaseException):
            raise outcome
        self._stored_parts[outcome.number] = outcome
        del self._running_sizes[outcome.number]

    def _run_part(self, number: int, blocks: list[bytes]) -> None:
        outcome: api.uploads.StoredPart | BaseException
        try:
            with _translate_replaced_error():
                outcome = self._store_part(number, blocks)
        except BaseException as error:
            outcome = error
        blocks.clear()  # The traceback of a failed attempt may refer to the list for long.
        self._outcomes.put(outcome)

    def _store_part(self, number: int, blocks: list[bytes]) -> api.uploads.StoredPart:
        size = sum(map(len, blocks))
        digest = hashlib.md5(usedforsecurity=False)
        for block in blocks:
            digest.update(block)
        part = api.uploads.StoredPart(number, size, digest.hexdigest())
        if part == self._earlier_parts.get(number):
            self._count_progress(number, size)
            return part
        query = with_w(api.uploads.PartQuery(upload=self._id, part=number), self._w)
        response = self._client.call(
            api.uploads.put_part(*self._target.path, query),
            blocks=lambda: report_progress(blocks, partial(self._count_progress, number)),
            headers={
                "Content-Length": str(size),
                "Content-MD5": b64encode(digest.digest()).decode(),
            },
        )
        return response.value

    def _count_progress(self, number: int, sent_bytes: int) -> None:
        with self._progress_lock:
            if self._is_stopped:
                raise Failure("The upload was stopped.")
            self._sent_bytes += sent_bytes - self._sent_by_part.get(number, 0)
            self._sent_by_part[number] = sent_bytes
            self._on_progress(self._sent_bytes)
