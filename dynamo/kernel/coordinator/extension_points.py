"""The six points at which features take part in the coordinator's operations.

`CoordinatorSeams` has one field for each. If it is None, a request that needs it is refused.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol, TypeVar

import attrs

from dynamo.errors import NotOffered
from dynamo.kernel.coordinator.bodies.downloads import ChunkOrigin
from dynamo.kernel.coordinator.listing import PageQuery
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import (
    Attempt,
    Page,
    ReadResult,
    RequestOptions,
    Upload,
    WriteResult,
)
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.record import Record, RecordId, Version

T = TypeVar("T")


class Files(Protocol):
    """The way in which the files of a bucket lie in records.

    `dynamo.kernel.coordinator.unversioned_files.PlainFiles` has one record for each file, and
    `dynamo.features.versioning.service.VersionedFiles` one for each version.
    """

    def write(self, bucket: Bucket, key: str, order: WriteOrder) -> Awaitable[WriteResult]:
        """Store the draft of `order` as the file `key`. Without a draft, delete the file."""

    def read(self, bucket: Bucket, key: str, options: RequestOptions) -> Awaitable[ReadResult]:
        """Return the file as a client sees it."""

    async def look(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> Record:
        """Return the record that tells if the file exists. It may lack the content."""

    async def locate(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> str:
        """Return the key of the record with the file's newest version, even if nodes are away."""

    def list(self, bucket: Bucket, query: PageQuery, quorum: QuorumOptions) -> Awaitable[Page]:
        """Return a page of the files that exist."""


class ConditionalOrder(NamedTuple):
    """A client's write or delete with a condition."""

    bucket: Bucket
    key: str
    options: RequestOptions
    condition: Condition
    attempt: Attempt
    client_left: Callable[[], bool]
    author: str = ""
    """The encoded author of a delete. A draft has its own."""


class ConditionalWrites(Protocol):
    """Writes that happen only if a condition holds for the current version of their file.

    `dynamo.features.conditional_writes.writer.ConditionalWriter` decides them by Paxos.
    """

    def is_offered(self, bucket: Bucket) -> bool:
        """Return True if writes to this bucket can have a condition."""

    async def check(self, order: ConditionalOrder, *, is_large: bool) -> None:
        """Refuse an order before its body is read, if that is possible and saves much."""

    async def write(self, order: ConditionalOrder, draft: Version | None) -> WriteResult:
        """Store `draft`, or delete the file, if the condition holds."""


class CurrentFiles(Protocol):
    """The `Coordinator`, as far as a `QuotaCheck` uses it."""

    async def get(self, bucket: str, key: str, *, options: RequestOptions) -> ReadResult: ...


class QuotaCheck(Protocol):
    """The check before a write into a bucket with `max_bytes`.

    `dynamo.features.quotas.service.Quotas` makes it.
    """

    async def require_room(
        self, files: CurrentFiles, bucket: Bucket, key: str, size: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a file of `size` bytes does not fit into its bucket."""


class DeletionCheck(Protocol):
    """The check before a bucket is deleted: `dynamo.features.object_lock.buckets.BucketLocks`."""

    def refusal(self, bucket: Bucket) -> Exception | None:
        """Return the error to raise if the bucket has files, or None if they may go with it."""


class Cipher(Protocol):
    """The encryption of contents: `dynamo.features.encryption.service.Encryption`."""

    async def protect(self, upload: Upload, bucket: Bucket) -> Upload:
        """Return the upload with a function that encrypts it, and with `KEY_META`."""

    def content_key(self, version: Version, customer_key: bytes | None = None) -> bytes:
        """Return the key of a version that has `KEY_META`. The client may have sent a key."""

    def decryptor(
        self, content_key: bytes, parts: Sequence[Part], start: int
    ) -> Callable[[bytes], bytes]:
        """Return a function that decrypts the next bytes of a file, from the byte `start` on."""


class CodedFiles(Protocol):
    """The contents that lie in fragments:
    `dynamo.features.erasure_coding.downloads.CodedDownloads`."""

    def origin(
        self, record_id: RecordId, version: Version, copies: ChunkOrigin
    ) -> tuple[ChunkOrigin, Sequence[str]]:
        """Return where the chunks of a version come from, and the holders of its fragments.

        `copies` asks members for full copies. If the version has these, there are no holders.
        """


@attrs.frozen(kw_only=True)
class CoordinatorSeams:
    """The features of a `Coordinator`. `CoordinatorSeams()` is the Dynamo of the paper."""

    versioned: Files | None = None
    conditional: ConditionalWrites | None = None
    quotas: QuotaCheck | None = None
    locks: DeletionCheck | None = None
    cipher: Cipher | None = None
    coded: CodedFiles | None = None


def offered(feature: T | None, name: str) -> T:
    """Return a feature that a request needs. Raise `NotOffered` if this node has none."""
    if feature is None:
        raise NotOffered(f"This request needs {name}, and this node was built without that.")
    return feature
