"""The internal keys of incomplete multipart uploads (`dynamo.features.s3.multipart`)."""

from dynamo.kernel.model.formats.metadata import SYSTEM_META_PREFIX
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES, Record

UPLOAD_META = SYSTEM_META_PREFIX + "upload"
"""Metadata key for the id of the upload that created an object. It makes completion idempotent."""

MARKERS = "\0upload/"
"""Key prefix of the marker records, one for each multipart upload in progress."""

_TIME_DIGITS = 12
_JOINED_PREFIX = b"\0joined\0"


def make_upload_id(wall_ms: int, suffix: str) -> str:
    """Return a new upload id. Ids sort by start time."""
    return f"{wall_ms:0{_TIME_DIGITS}x}{suffix}"


def marker_key(key: str, upload_id: str) -> str:
    """Return the key of a multipart upload's marker record."""
    return f"{MARKERS}{key}\0{upload_id}"


def parse_marker_key(internal_key: str) -> tuple[str, str]:
    """Parse a marker record's key into the object key and the upload id."""
    key, _, upload_id = internal_key.removeprefix(MARKERS).partition("\0")
    return key, upload_id


def parts_prefix(key: str, upload_id: str) -> str:
    """Return the key prefix of a multipart upload's parts."""
    return f"{key}\0part/{upload_id}/"


def part_key(key: str, upload_id: str, number: int) -> str:
    return f"{parts_prefix(key, upload_id)}{number:05d}"


def make_joined_write_id(stamp: int) -> bytes:
    """Return the write id for the deletion of parts whose chunks now belong to an object."""
    return _JOINED_PREFIX + stamp.to_bytes(IDEMPOTENT_ID_BYTES - len(_JOINED_PREFIX))


def is_joined_part(record: Record) -> bool:
    """Return True if a part's record shows a deletion with `make_joined_write_id`."""
    writes = [*record.replaced, *(version.write for version in record.versions)]
    return record.is_tombstone() and any(write.startswith(_JOINED_PREFIX) for write in writes)


def receipts_key(key: str, upload_id: str) -> str:
    """Return the key of an upload's receipts. A stored upload may have its part list there."""
    return f"{key}\0list/{upload_id}"


def claims_prefix(key: str, upload_id: str) -> str:
    """Return the key prefix of the claims that completions of an upload store."""
    return f"{receipts_key(key, upload_id)}/"


def parse_upload_key(internal_key: str) -> tuple[str, str, int] | None:
    """Parse a multipart upload's internal key into (object key, upload id, start in ms), or
    None."""
    if internal_key.startswith(MARKERS):
        key, upload_id = parse_marker_key(internal_key)
    else:
        key, _, rest = internal_key.partition("\0")
        kind, _, upload_id = rest.partition("/")
        if kind not in ("part", "list"):
            return None
        upload_id = upload_id.partition("/")[0]
    try:
        return key, upload_id, int(upload_id[:_TIME_DIGITS], 16)
    except ValueError:
        return None
