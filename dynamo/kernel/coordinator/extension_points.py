"""The interfaces through which features extend the coordinator.

A request that needs an interface without an implementation is rejected.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

import attrs

from dynamo.errors import UnsupportedFeature
from dynamo.kernel.coordinator.bodies.chunk_fan_out import ChunkFanOut
from dynamo.kernel.coordinator.bodies.downloads import ChunkOrigin
from dynamo.kernel.coordinator.default_lock import DefaultLock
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
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.record import Record, RecordId, Version
from dynamo.kernel.wire.redundancy_messages import FileRef
from dynamo.text.setting_changes import ChangeWarning, SettingChange


class Files(Protocol):
    """Maps a bucket's files to records.

    `UnversionedFiles` uses one record per file, and the versioning feature one per object version.
    """

    def write(self, bucket: Bucket, key: str, request: WriteRequest) -> Awaitable[WriteResult]:
        """Store `request.draft` as the file `key`, or delete the file if it is None."""

    def read(self, bucket: Bucket, key: str, options: RequestOptions) -> Awaitable[ReadResult]:
        """Read the file's current version."""

    async def read_metadata(
        self, bucket: Bucket, key: str, quorum: QuorumOptions, write_id: bytes
    ) -> Record:
        """Read the record that has `write_id`, or else the one that determines whether the file
        exists. Content may be omitted."""

    async def locate(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> str:
        """Return the record key of the file's newest version, even if some nodes are down."""

    def list(self, bucket: Bucket, query: PageQuery, quorum: QuorumOptions) -> Awaitable[Page]:
        """Return one page of a listing, without deleted files."""


class ConditionalRequest(NamedTuple):
    """A client's write or delete with a condition."""

    bucket: Bucket
    key: str
    options: RequestOptions
    condition: Condition
    attempt: Attempt
    client_left: Callable[[], bool]
    author: str = ""
    """The encoded author of a delete. For a write, the author is in the new version."""
    default_lock: DefaultLock | None = None
    transfer: ChunkFanOut | None = None
    """The replication of the new version's chunks, which a quorum has stored."""


class ConditionalWrites(Protocol):
    """Writes that happen only if a condition holds for the current version of their file.

    `dynamo.features.conditional_writes.writer.ConditionalWriter` decides them by Paxos.
    """

    def is_supported(self, bucket: Bucket, condition: Condition | None = None) -> bool:
        """Return True if this bucket supports conditional writes, or at least this one."""

    async def check(self, request: ConditionalRequest, *, is_large: bool) -> None:
        """Reject a conditional write before its body is read, where an early check is
        worthwhile."""

    async def write(self, request: ConditionalRequest, draft: Version | None) -> WriteResult:
        """Store `draft`, or delete the file, if the condition holds."""


class CurrentFileReader(Protocol):
    """The subset of `Coordinator` that a `QuotaCheck` needs."""

    async def get(self, bucket: str, key: str, *, options: RequestOptions) -> ReadResult: ...


class QuotaCheck(Protocol):
    """Enforces a bucket's `max_bytes`. Implemented by `dynamo.features.bucket_settings`."""

    async def require_capacity(
        self, files: CurrentFileReader, bucket: Bucket, key: str, size: int, attempt: Attempt | None
    ) -> None:
        """Raise `BucketFull` if a file of `size` bytes would exceed the bucket's quota."""

    async def bytes_over_quota(self, bucket: Bucket, added_bytes: int) -> int:
        """Return how far `added_bytes` would put a bucket over its quota: 0 or less if they fit."""

    async def measure_usage(self, bucket: Bucket, threshold_bytes: int) -> tuple[int, bool]:
        """Return the bytes that count toward a bucket's quota, and whether that figure is exact.

        Only a figure that may reach `threshold_bytes` is verified.
        """


class ObjectLockGuard(Protocol):
    """Protects buckets with object lock. Implemented by `dynamo.features.object_lock`."""

    def apply_default(self, bucket: Bucket, key: str, draft: Version, now_ms: int) -> Version:
        """Return an upload with the bucket's default retention, unless it has its own."""

    def refusal(self, bucket: Bucket) -> Exception | None:
        """Return the error to raise if the bucket is not empty, or None if its files may be
        deleted."""


class SettingsReview(Protocol):
    """Judges changes of a bucket's settings. Implemented by `dynamo.features.bucket_settings`.

    `old` is None for a new bucket.
    """

    def check(self, name: str, old: BucketProperties, documents: Mapping[str, str]) -> None:
        """Raise `CallersFault` if a request may not write these configuration entries."""

    async def check_space(self, name: str, new: BucketProperties) -> list[ChangeWarning]:
        """Warn if a higher replication factor would not fit. Call this before the change."""

    def list_changes(
        self, old: BucketProperties | None, new: BucketProperties
    ) -> list[SettingChange]: ...

    def list_warnings(
        self, name: str, old: BucketProperties | None, new: BucketProperties
    ) -> list[ChangeWarning]: ...


class Cipher(Protocol):
    """Encryption at rest. Implemented by `dynamo.features.encryption`."""

    async def protect(self, upload: Upload, bucket: Bucket) -> Upload:
        """Return the upload with its `encrypt` function and `KEY_META` metadata set."""

    def content_key(self, version: Version, customer_key: bytes | None = None) -> bytes:
        """Return the data key of an encrypted version, using the customer's key if it needs one."""

    def decryptor(
        self, content_key: bytes, parts: Sequence[Part], start: int
    ) -> Callable[[bytes], bytes]:
        """Return a function that decrypts consecutive bytes of a file from offset `start`."""


class ReadMeter(Protocol):
    """Paces and counts the reads of a verification. `CopyVerifier` implements it."""

    chunks_read: int

    async def throttle(self) -> None: ...


class ErasureCodedReader(Protocol):
    """Reads erasure-coded content. Implemented by `dynamo.features.erasure_coding`."""

    def origin(
        self, record_id: RecordId, version: Version, copies: ChunkOrigin
    ) -> tuple[ChunkOrigin, Sequence[str]]:
        """Return the source of a version's chunks, and the nodes that hold its fragments.

        `copies` reads full replicas. A version that is still replicated has no fragment holders.
        """

    def has_code(self, bucket_id: bytes) -> bool:
        """Return True if a bucket is known to have, or to have had, an erasure code."""

    async def count_spare_hosts(
        self, record_id: RecordId, version: Version, meter: ReadMeter
    ) -> int:
        """Return how many hosts may fail once this member has dropped its full copy of a version.

        The result is negative if the version would be unreadable.
        """


class ContentLocator(Protocol):
    """Asks all members what they store of some contents. `ShardLocator` implements it."""

    async def select_lost(self, files: Sequence[FileRef]) -> list[FileRef]:
        """Return the contents of which all members together have too little."""


@attrs.frozen(kw_only=True, repr=False)
class CoordinatorExtensions:
    """The feature implementations injected into a `Coordinator`. All are optional."""

    versioned: Files | None = None
    conditional: ConditionalWrites | None = None
    quotas: QuotaCheck | None = None
    locks: ObjectLockGuard | None = None
    settings: SettingsReview | None = None
    cipher: Cipher | None = None
    coded: ErasureCodedReader | None = None


def require_extension[T](feature: T | None, name: str) -> T:
    """Return `feature`, or raise `UnsupportedFeature` if the node was built without it."""
    if feature is None:
        raise UnsupportedFeature(f"This request needs {name}, which this node was built without.")
    return feature
