"""Uploads a file or a stream of any size, with one PUT or in parts.

Parts change the ETag and need a strict quorum. They are therefore used only if one request cannot
take the content, or if the user asks for them.
"""

import hashlib
import json
import os
import secrets
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from threading import Lock
from typing import Any
lazy import fcntl
lazy import tempfile

from blake3 import blake3

from .. import api
from ..api.files import StoredFileJson
from .calls import Answer, decode_reply
from .failure import Failure
from .multipart import MultipartUpload, UploadTarget, create_upload
from .node_client import BodyConsumed, BodyFactory, NodeClient
from .pipe_body import PipeBody
from .upload_limits import MIB, PART_BYTES, UploadLimits, check_part_size, fetch_limits
from .upload_source import (
    FileSource,
    ProgressCallback,
    Readable,
    StreamSource,
    file_changed_error,
    read_blocks,
    report_progress,
)

BUFFER_BYTES = 8 * MIB
"""Smaller content is sent without asking for the limits."""

SHARED_UPLOAD_CODES = ("invalid_part", "no_such_upload")
"""The errors of a command whose upload another one has taken for interrupted, and resumed."""


class UploadObserver:
    """Is told what a user may want to know about an upload. This one tells nobody."""

    part_size_option = "part_size="

    def resuming(self, target: UploadTarget, stored_bytes: int) -> None:
        """An earlier attempt has left parts."""

    def parts_unavailable(self) -> None:
        """The user has asked for parts, but the cluster takes none."""


class Uploader:
    """Uploads files with the same options. Threads may share it."""

    def __init__(
        self,
        client: NodeClient,
        part_bytes: int | None = None,
        observer: UploadObserver | None = None,
        *,
        resumes: bool = False,
    ) -> None:
        """`part_bytes` asks for parts. With `resumes`, those of a failed upload stay for reuse."""
        check_part_size(part_bytes)
        self.client = client
        self._part_bytes = part_bytes
        self._observer = observer or UploadObserver()
        self._resumes = resumes
        self._small_bytes = min(BUFFER_BYTES, part_bytes or BUFFER_BYTES)
        self._known_limits: UploadLimits | None = None
        self._limits_lock = Lock()
        self._parts_lock = Lock()
        """Only one file at a time has parts in memory."""

        self.unfinished_uploads: dict[str, UploadTarget] = {}
        """The uploads that a later attempt can resume, by id."""

    def upload_file(
        self, file: Any, target: UploadTarget, on_progress: ProgressCallback, name: str = ""
    ) -> Answer[StoredFileJson]:
        """Upload the rest of an open file. A later attempt finds its parts by `name`."""
        if not (hasattr(file, "seekable") and file.seekable()):
            return self.upload_stream(file, target, on_progress)
        source = FileSource(file)
        size = source.estimate_size()
        if not self.needs_parts(size):
            digest, size = _measure(source.read_all())
            if response := self.put_whole(
                target, lambda: source.read_exactly(size), size, on_progress, sha256=digest
            ):
                return response
        stream = StreamSource(_read_unchanged(source, size))
        return self.upload_parts(stream, target, on_progress, size, name)

    def upload_stream(
        self, file: Readable, target: UploadTarget, on_progress: ProgressCallback
    ) -> Answer[StoredFileJson]:
        """Upload content of unknown length, reading it once."""
        source = StreamSource(read_blocks(file))
        buffer_bytes = self._small_bytes
        if self._part_bytes and _has_bytes(source, buffer_bytes) and self._limits.can_use_parts:
            buffer_bytes = self._limits.fit_part_size(self._part_bytes) + 1
        if not _has_bytes(source, buffer_bytes):
            digest, size = _measure(source.peek(buffer_bytes))
            if response := self.put_whole(
                target, lambda: source.peek(size), size, on_progress, sha256=digest
            ):
                return response
        elif not self.needs_parts(buffer_bytes):
            return self._put_unbuffered(source, target, on_progress)
        # Only on this machine can a run that was interrupted be told from one that goes on.
        name = f"{socket.gethostname()} {_measure(source.peek(buffer_bytes))[0]}"
        return self.upload_parts(source, target, on_progress, None, name)

    def needs_parts(self, size: int) -> bool:
        """Return False to try a single PUT. Raise `Failure` if the file is too large."""
        if size < self._small_bytes:
            return False
        limits = self._limits
        limits.check_size(size)
        if self._part_bytes and limits.can_use_parts:
            return size > limits.fit_part_size(self._part_bytes)
        return size > limits.max_request_bytes

    def put_whole(
        self,
        target: UploadTarget,
        blocks: BodyFactory,
        size: int,
        on_progress: ProgressCallback,
        *,
        sha256: str = "",
    ) -> Answer[StoredFileJson] | None:
        """Send a single PUT. Return None if the file turns out to need parts."""
        headers = {**target.headers, "Content-Length": str(size)}
        if sha256:
            headers["X-Dynamo-SHA256"] = sha256
        try:
            return self._put(target, lambda: report_progress(blocks(), on_progress), headers)
        except Failure as failure:
            if failure.code != "too_large" or size <= self._limits.max_request_bytes:
                raise
        self._limits.check_size(size)
        return None

    def upload_parts(
        self,
        source: StreamSource,
        target: UploadTarget,
        on_progress: ProgressCallback,
        size: int | None,
        name: str,
    ) -> Answer[StoredFileJson]:
        """Upload in parts. `size` is None if it is unknown, and `name` identifies the source."""
        # The same key returns the same upload, so resuming needs no local state.
        part_bytes = self._part_bytes or PART_BYTES
        identity = [name, size, part_bytes, target.select_headers(for_completion=False)]
        key = blake3(json.dumps(identity, sort_keys=True).encode()).hexdigest(16)
        with self._parts_lock, ExitStack() as scope:
            resumes = self._resumes and _claim_upload(scope, target, key)
            upload_id = create_upload(
                self.client, target, key if resumes else secrets.token_hex(16)
            )
            with self._open_upload(target, upload_id, on_progress, resumes=resumes) as upload:
                if resumes:
                    self._find_earlier_parts(upload, target)
                return self._send_parts(upload, source, size)

    @property
    def _limits(self) -> UploadLimits:
        with self._limits_lock:
            if self._known_limits is None:
                self._known_limits = fetch_limits(self.client)
                if self._part_bytes and not self._known_limits.can_use_parts:
                    self._observer.parts_unavailable()
            return self._known_limits

    def _put(
        self, target: UploadTarget, blocks: BodyFactory, headers: dict[str, str]
    ) -> Answer[StoredFileJson]:
        try:
            return self.client.call(target.put, blocks=blocks, headers=headers)
        except Failure as failure:
            if failure.code == "digest_mismatch":
                raise file_changed_error() from None
            raise

    def _put_unbuffered(
        self, source: StreamSource, target: UploadTarget, on_progress: ProgressCallback
    ) -> Answer[StoredFileJson]:
        """Send a stream as one PUT. If it is too long, the node keeps that as the first part."""
        limits = self._limits
        digest = blake3()

        def read_once() -> Iterator[bytes]:
            for block in report_progress(source.take(limits.max_request_bytes), on_progress):
                digest.update(block)
                yield block
            yield from source.peek(1)  # This tells the node that more follows.

        response = self._put_pipe(target, read_once())
        if response.status != 202:
            verify_etag(response.value.etag, digest.hexdigest())
            return response
        result = decode_reply(response.body, api.uploads.ContinuedStream)
        with (
            self._parts_lock,
            self._open_upload(target, result.upload, on_progress, resumes=False) as upload,
        ):
            verify_etag(result.part.etag, digest.hexdigest())
            upload.adopt_first_part(result.part)
            return self._send_parts(upload, source, None)

    def _put_pipe(self, target: UploadTarget, blocks: Iterable[bytes]) -> Answer[StoredFileJson]:
        limits = self._limits
        headers = dict(target.headers)
        if limits.can_use_parts:
            headers["Prefer"] = "multipart"
        body = PipeBody()
        try:
            return body.send(blocks, partial(self._put, target, headers=headers))
        except Failure as failure:
            is_interrupted = isinstance(failure, BodyConsumed) or failure.is_temporary
            is_lost = is_interrupted and not body.is_repeatable
            if limits.can_use_parts and (is_lost or failure.code == "request_timeout"):
                option = self._observer.part_size_option
                failure.add_advice(f"With {option}, a pipe is sent in parts that can be repeated.")
            raise

    @contextmanager
    def _open_upload(
        self, target: UploadTarget, upload_id: str, on_progress: ProgressCallback, *, resumes: bool
    ) -> Iterator[MultipartUpload]:
        """Provide an upload. If it fails, abort it unless a later attempt can use its parts."""
        upload = MultipartUpload(self.client, target, upload_id, on_progress)
        if resumes:
            self.unfinished_uploads[upload_id] = target
        try:
            yield upload
        except BaseException as error:
            upload.stop()
            code = error.code if isinstance(error, Failure) else ""
            if resumes and isinstance(error, Failure) and code in SHARED_UPLOAD_CODES:
                error.add_advice("If this command runs twice, repeat it when both have ended.")
            if not resumes or code in ("too_large", "no_such_upload", "replaced"):
                self.unfinished_uploads.pop(upload_id, None)
                if code != "unreachable":
                    upload.abort()
            raise
        self.unfinished_uploads.pop(upload_id, None)

    def _find_earlier_parts(self, upload: MultipartUpload, target: UploadTarget) -> None:
        try:
            if stored_bytes := upload.find_earlier_parts():
                self._observer.resuming(target, stored_bytes)
        except Failure as failure:
            if not failure.is_refusal:  # A key that may only write sends all parts again.
                raise

    def _send_parts(
        self, upload: MultipartUpload, source: StreamSource, size: int | None
    ) -> Answer[StoredFileJson]:
        limits = self._limits
        preferred_bytes = self._part_bytes or PART_BYTES
        while source.peek(1):
            limits.check_size(upload.size + 1)
            number = upload.part_count + 1
            # Under a low request limit, even the first part would grow beyond the user's choice.
            is_size_fixed = self._part_bytes and number <= limits.max_parts // 10
            if size is None and not is_size_fixed:
                part_bytes = limits.fit_stream_part_size(preferred_bytes, number, upload.size)
            else:
                part_bytes = limits.fit_part_size(preferred_bytes, size or 0)
            upload.start_part(source, part_bytes)
        return upload.complete()


def verify_etag(stored_etag: str, digest: str) -> None:
    """Compare the digest of what was sent with that of what was stored."""
    if len(stored_etag) == len(digest) and stored_etag != digest:
        raise Failure(
            "The checksum of the stored file does not match the data sent. Copy the file again."
        )


def _claim_upload(scope: ExitStack, target: UploadTarget, key: str) -> bool:
    """Return False if another process has this upload, whose parts a resumption would replace."""
    name = blake3(json.dumps([key, target.path]).encode()).hexdigest(16)
    with suppress(OSError):  # Without a lock, resuming is the likelier need.
        path = os.path.join(tempfile.gettempdir(), f"dynamo-upload-{name}.lock")
        fd = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644)
        scope.callback(os.close, fd)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        scope.callback(_remove_lock_file, path)
    return True


def _remove_lock_file(path: str) -> None:
    with suppress(OSError):
        os.unlink(path)


def _has_bytes(source: StreamSource, size: int) -> bool:
    return sum(map(len, source.peek(size))) == size


def _measure(blocks: Iterable[bytes]) -> tuple[str, int]:
    """Return the SHA-256 and the size."""
    digest = hashlib.sha256()
    size = 0
    for block in blocks:
        digest.update(block)
        size += len(block)
    return digest.hexdigest(), size


def _read_unchanged(source: FileSource, size: int) -> Iterator[bytes]:
    """Yield a file's content. At the end, raise `Failure` unless a second pass reads the same.

    The modification time would miss writes through a memory map, and not every file object has one.
    """
    first_digest = blake3()
    for block in source.read_exactly(size):
        first_digest.update(block)
        yield block
    second_digest = blake3()
    for block in source.read_exactly(size):
        second_digest.update(block)
    if first_digest.digest() != second_digest.digest():
        raise file_changed_error()
