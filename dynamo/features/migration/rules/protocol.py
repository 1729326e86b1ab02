"""The MessagePack requests and responses between `dynamo migrate` and a node.

They are framed as in `dynamo.features.record_transfer.rules.protocol`. Any content
follows the struct, each piece with its CRC-32C.
"""

import hmac
from typing import Annotated, Literal

import msgspec

from dynamo.features.migration.rules.state import SourceIdentity
from dynamo.features.record_transfer.rules.protocol import RECORDS_MAX, SEGMENTS_MAX
from dynamo.kernel.model.formats.parts import Part
from dynamo.text.timestamps import TIMESTAMP_MAX_MS

CRC_BYTES = 4

WHOLE_BYTES_MAX = 8 * 1024 * 1024
"""The largest file that is sent in one request. Larger ones are sent in segments."""

PARTS_MAX = 10_000

_Size = Annotated[int, msgspec.Meta(ge=0)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=TIMESTAMP_MAX_MS)]
_Stamp = Annotated[int, msgspec.Meta(gt=0, le=1 << 60)]
_RunId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
_UploadId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{44}$")]
_Parts = Annotated[tuple[Part, ...], msgspec.Meta(max_length=PARTS_MAX)]


class Attributes(msgspec.Struct, frozen=True, omit_defaults=True):
    """What can change about a version, in the stored formats."""

    tags: str = ""
    retention: Annotated[str, msgspec.Meta(pattern="^((GOVERNANCE|COMPLIANCE) [0-9]{1,15})?$")] = ""
    legal_hold: Literal["", "ON", "OFF"] = ""


class TargetBucket(msgspec.Struct, frozen=True):
    """A bucket of the cluster, or the name of one whose migration was finished."""

    name: str
    status: Literal["local", "migrating", "finished"]
    source: SourceIdentity | None = None
    exists: bool = True
    is_recreated: bool = False
    """True if another bucket has taken the name of a finished one."""

    site_id: str = ""
    """The bucket's globally unique id, which the S3 port reveals too."""

    source_created_ms: int = 0
    """The recorded creation date of the source's bucket, during a migration."""

    def has_source(self, source: SourceIdentity) -> bool:
        return self.source is not None and self.source.is_same_store(source)


class SourceSettings(msgspec.Struct, frozen=True):
    documents: dict[str, bytes] = {}
    """The source's answers to `GET /BUCKET?NAME`, by name, for the settings that it has."""

    quota_bytes: _Size = 0
    unread: tuple[str, ...] = ()
    """The names of the documents that the source did not reveal. They are left as they are."""


class RunToBegin(msgspec.Struct, frozen=True):
    """Begin a run, and if necessary the migration. The response is a `BegunRun`."""

    bucket: str
    run_id: _RunId
    source: SourceIdentity
    created_ms: _Time
    settings: SourceSettings
    takes_over: bool = False
    """True if the user agrees that an existing empty bucket is used."""

    is_dry_run: bool = False
    new_created_ms: _Time = 0
    """The date to record in place of `created_ms`. The run must already be the latest."""


class BegunRun(msgspec.Struct, frozen=True):
    bucket_id: bytes
    """Empty in a dry run if the bucket does not exist."""

    now_ms: int
    file_bytes_max: int
    losses: list[str]
    """A sentence for each setting that stays behind."""

    warnings: list[str]


class OfRun(msgspec.Struct, frozen=True):
    """A request of one run. It is refused unless that is the bucket's latest."""

    bucket: str
    run_id: _RunId


class NewVersion(msgspec.Struct, frozen=True):
    """Store a version, in place of an earlier copy."""

    key: str
    version_id: str
    stamp: _Stamp
    """The version's position in the history of its file."""

    date_ms: _Time
    size: _Size
    etag: Annotated[str, msgspec.Meta(pattern=r"^[\w-]{0,80}$")]
    content_type: str
    meta: dict[str, str]
    attributes: Attributes = Attributes()
    is_encrypted: bool = False
    parts: _Parts = ()
    upload_id: _UploadId | None = None
    """The upload with the content. Without one, the content follows in the request."""


class ChangedVersion(msgspec.Struct, frozen=True):
    """Set the attributes of a copy, or remove it if they are None."""

    key: str
    version_id: str
    attributes: Attributes | None


class VersionsToStore(OfRun, frozen=True):
    """The response has a `RecordOutcome` for each version."""

    versions: Annotated[list[NewVersion], msgspec.Meta(max_length=RECORDS_MAX)]


class VersionsToChange(OfRun, frozen=True):
    """The response has a `RecordOutcome` for each version."""

    versions: Annotated[list[ChangedVersion], msgspec.Meta(max_length=RECORDS_MAX)]


class UploadToBegin(OfRun, frozen=True):
    """Begin a new upload for the segments of a large file. The response is its id."""

    key: str
    is_encrypted: bool


class SegmentToStore(OfRun, frozen=True):
    """Store the segment that follows in the request."""

    key: str
    upload_id: _UploadId
    number: Annotated[int, msgspec.Meta(ge=1, le=SEGMENTS_MAX)]
    file_bytes: _Size
    parts: _Parts = ()


class UploadToRemove(OfRun, frozen=True):
    key: str
    upload_id: _UploadId


class RunToFinish(OfRun, frozen=True):
    """End the migration, and apply the postponed settings."""

    settings: SourceSettings
    accepted_losses: list[str]
    """The settings that are known to stay behind. Any other makes the finish fail."""


class MigrationToAbandon(msgspec.Struct, frozen=True):
    bucket: str


class KeyToCompare(msgspec.Struct, frozen=True):
    """An access key of the source. The response is a `KeyComparison`."""

    id: str
    salt: bytes
    secret_digest: bytes
    """From `digest_secret`. A secret reaches the cluster only if its key is added."""

    policies: dict[str, str] | None
    """None for the root key, whose permissions here are not compared."""

    session_policy: str = ""
    is_disabled: bool = False
    expires_s: int | None = None


class KeyComparison(msgspec.Struct, frozen=True):
    status: Literal["missing", "revoked", "exists"]
    differences: list[str] = []
    is_outdated: bool = False
    """True if the key works here with a secret that the source has disabled or replaced."""


def digest_secret(secret: str, salt: bytes) -> bytes:
    return hmac.digest(salt, secret.encode(), "sha256")
