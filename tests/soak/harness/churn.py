"""An S3 client with TLS that keeps changing a bucket, whose live data stays the same size."""

import http.client
import random
import re
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import count

from bench.harness.nodes import KIB, MIB, TRUSTING
from tests.support.signing import Signer

BUCKET = "plateau"
SMALL_FILES = 900
SMALL_SIZES = (100, 4 * KIB, 20 * KIB)
LARGE_FILES = 16
LARGE_BYTES = 5 * MIB // 2
QUEUE_FILES = 200
TIMEOUT_S = 60.0
UNSIGNED = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
NETWORK_ERRORS = (OSError, http.client.HTTPException)


class Churn:
    """Sends one request at a time. Failures are counted, and failed deletes are repeated."""

    def __init__(self, ports: Sequence[int], access_key: tuple[str, str]) -> None:
        self.statuses = Counter[int]()
        """The number of responses by status. 0 stands for no response."""
        self._ports = ports
        self._access_key = access_key
        self._rng = random.Random(1)
        self._connections = [self._connect(port) for port in ports]
        self._numbers = count()
        self._queue = deque[str]()
        self._uploads = deque[str]()

    def fill(self) -> None:
        """Write all live data."""
        for number in range(SMALL_FILES):
            self._write_small(number)
        for number in range(LARGE_FILES):
            self._ask("PUT", f"/large/{number}", self._rng.randbytes(LARGE_BYTES))
        for _ in range(QUEUE_FILES):
            self._advance_queue()

    def run_round(self, number: int) -> None:
        """Send a few small requests, and in every fifth round one of the rarer ones."""
        self._write_small(self._rng.randrange(SMALL_FILES))
        self._ask("GET", f"/small/{self._rng.randrange(SMALL_FILES)}")
        self._advance_queue()
        rare = (
            self._replace_large,
            self._abort_download,
            self._take_lock,
            self._abort_upload,
            self._list_queue,
            self._abort_multipart,
        )
        if number % 5 == 0:
            rare[number // 5 % len(rare)]()
            self._rng.choice(self._connections).close()

    @contextmanager
    def unfinished_upload(self) -> Iterator[None]:
        """Send half of a large upload, and disconnect when the block ends."""
        with closing(self._connect(self._rng.choice(self._ports))) as connection:
            with suppress(*NETWORK_ERRORS):
                length = {"content-length": str(2 * LARGE_BYTES)}
                self._send(connection, "PUT", "/aborted", self._rng.randbytes(LARGE_BYTES), length)
            yield

    def _write_small(self, number: int) -> None:
        size = SMALL_SIZES[number % len(SMALL_SIZES)]
        self._ask("PUT", f"/small/{number}", self._rng.randbytes(size))

    def _advance_queue(self) -> None:
        self._queue.append(f"/queue/{next(self._numbers):09d}")
        self._ask("PUT", self._queue[-1], self._rng.randbytes(200))
        self._delete_oldest(self._queue, QUEUE_FILES)

    def _delete_oldest(self, paths: deque[str], kept: int) -> None:
        while len(paths) > kept and self._ask("DELETE", paths[0])[0] in (204, 404):
            paths.popleft()

    def _list_queue(self) -> None:
        self._ask("GET", "?list-type=2&max-keys=50&prefix=queue")

    def _take_lock(self) -> None:
        self._ask("PUT", "/lock", b"taken", {"if-none-match": "*"})
        self._ask("DELETE", "/lock")

    def _replace_large(self) -> None:
        path = f"/large/{self._rng.randrange(LARGE_FILES)}"
        self._ask("PUT", path, self._rng.randbytes(LARGE_BYTES))

    def _abort_upload(self) -> None:
        with self.unfinished_upload():
            self._ask("HEAD", "/small/0")

    def _abort_download(self) -> None:
        connection = self._connect(self._rng.choice(self._ports))
        with closing(connection), suppress(*NETWORK_ERRORS):
            self._send(connection, "GET", f"/large/{self._rng.randrange(LARGE_FILES)}", b"", {})
            with connection.getresponse() as response:
                response.read(KIB)

    def _abort_multipart(self) -> None:
        path = f"/multipart/{next(self._numbers)}"
        if match := re.search(rb"<UploadId>(.*?)<", self._ask("POST", f"{path}?uploads=")[1]):
            upload = f"uploadId={match[1].decode()}"
            self._ask("PUT", f"{path}?partNumber=1&{upload}", self._rng.randbytes(200 * KIB))
            self._uploads.append(f"{path}?{upload}")
        self._delete_oldest(self._uploads, 0)

    def _ask(
        self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] = {}
    ) -> tuple[int, bytes]:
        connection = self._rng.choice(self._connections)
        try:
            self._send(connection, method, path, body, headers)
            response = connection.getresponse()
            answer = response.status, response.read()
        except NETWORK_ERRORS:
            connection.close()
            answer = 0, b""
        self.statuses[answer[0]] += 1
        return answer

    def _send(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        path: str,
        body: bytes,
        headers: Mapping[str, str],
    ) -> None:
        signer = Signer(*self._access_key, f"{connection.host}:{connection.port}")
        target = f"/{BUCKET}{path}"
        fields = signer.headers(method, target, headers={**UNSIGNED, **headers})
        connection.request(method, target, body, fields)

    def _connect(self, port: int) -> http.client.HTTPConnection:
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT_S, context=TRUSTING)
