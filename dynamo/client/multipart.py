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
from typing import Any, NamedTuple

from dynamo.client.failure import EXIT_TEMPFAIL, Failure
from dynamo.client.keepalive import post_with_keepalive
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.upload_limits import MIB
from dynamo.client.upload_source import ProgressCallback, StreamSource, report_progress

CONCURRENT_PARTS = 6
MEMORY_BYTES_MAX = 160 * MIB
"""The total size of the parts in memory. A larger part is sent alone."""

_COMPLETION_HEADERS = ("x-dynamo-context", "if-match", "if-none-match", "idempotency-key")


class UploadTarget(NamedTuple):
    """A file to write, with the headers and the query that a single PUT would have."""

    path: StoredPath
    headers: Mapping[str, str] = {}
    query: Mapping[str, str | int | None] = {}

    def url(self, route: str = "objects") -> str:
        return self.path.route_url(route, **self.query)

    def select_headers(self, *, for_completion: bool) -> dict[str, str]:
        """Return the headers that concern the write, or else those that describe the file."""
        return {
            name: value
            for name, value in self.headers.items()
            if (name.lower() in _COMPLETION_HEADERS) == for_completion
        }


def create_upload(client: NodeClient, target: UploadTarget, idempotency_key: str) -> str:
    """Return the id of the unfinished upload with this key, or of a new one."""
    url = target.path.route_url("uploads", keep_attributes=target.query.get("keep_attributes"))
    headers = target.select_headers(for_completion=False) | {"Idempotency-Key": idempotency_key}
    with _translate_replaced_error():
        return str(client.request("POST", url, headers=headers).json()["upload"])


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
        self._url = partial(target.path.route_url, "parts", upload=upload_id)
        self._on_progress = on_progress
        self.part_count = 0
        self.size = 0
        """The bytes that have been taken from the source."""

        self._earlier_parts: dict[int, dict[str, Any]] = {}
        self._stored_parts: dict[int, dict[str, Any]] = {}
        self._running_sizes: dict[int, int] = {}
        self._outcomes = SimpleQueue[dict[str, Any] | BaseException]()
        self._progress_lock = Lock()
        self._sent_by_part: dict[int, int] = {}
        self._sent_bytes = 0
        self._is_stopped = False

    def find_earlier_parts(self) -> int:
        """Fetch the parts of an interrupted attempt, and return their total size."""
        parts = self._client.request("GET", self._url()).json()["parts"]
        self._earlier_parts = {part["number"]: part for part in parts}
        return sum(part["size"] for part in parts)

    def adopt_first_part(self, part: dict[str, Any]) -> None:
        """Count the part that the request which created this upload has stored."""
        self._stored_parts[1] = part
        self.part_count = 1
        self.size = part["size"]
        self._sent_bytes = part["size"]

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

    def complete(self) -> NodeAnswer:
        while self._running_sizes:
            self._wait_for_part()
        parts = [part for _, part in sorted(self._stored_parts.items())]
        return post_with_keepalive(
            self._client,
            self._url(w=self._target.query.get("w")),
            {"parts": parts, "size": self.size},
            self._target.select_headers(for_completion=True),
        )

    def stop(self) -> None:
        """End the running parts at their next block, and report no more progress."""
        with self._progress_lock:
            self._is_stopped = True

    def abort(self) -> None:
        """Try to remove the stored parts. Otherwise they expire."""
        with suppress(Failure):
            self._client.request("DELETE", self._url())

    def _wait_for_part(self) -> None:
        outcome = self._outcomes.get()
        if isinstance(outcome, BaseException):
            raise outcome
        self._stored_parts[outcome["number"]] = outcome
        del self._running_sizes[outcome["number"]]

    def _run_part(self, number: int, blocks: list[bytes]) -> None:
        outcome: dict[str, Any] | BaseException
        try:
            with _translate_replaced_error():
                outcome = self._store_part(number, blocks)
        except BaseException as error:
            outcome = error
        blocks.clear()  # The traceback of a failed attempt may refer to the list for long.
        self._outcomes.put(outcome)

    def _store_part(self, number: int, blocks: list[bytes]) -> dict[str, Any]:
        size = sum(map(len, blocks))
        digest = hashlib.md5(usedforsecurity=False)
        for block in blocks:
            digest.update(block)
        part = {"number": number, "size": size, "etag": digest.hexdigest()}
        if part.items() <= self._earlier_parts.get(number, {}).items():
            self._count_progress(number, size)
            return part
        response = self._client.request(
            "PUT",
            self._url(part=number, w=self._target.query.get("w")),
            blocks=lambda: report_progress(blocks, partial(self._count_progress, number)),
            headers={
                "Content-Length": str(size),
                "Content-MD5": b64encode(digest.digest()).decode(),
            },
        )
        return part | {"etag": response.json()["etag"]}

    def _count_progress(self, number: int, sent_bytes: int) -> None:
        with self._progress_lock:
            if self._is_stopped:
                raise Failure("The upload was stopped.")
            self._sent_bytes += sent_bytes - self._sent_by_part.get(number, 0)
            self._sent_by_part[number] = sent_bytes
            self._on_progress(self._sent_bytes)
