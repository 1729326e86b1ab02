"""Keys of the records that hold uploads which are not complete.

`dynamo.features.s3.multipart` describes them.
"""

from __future__ import annotations

MARKERS = "\0upload/"
"""The beginning of the keys under which uploads themselves are stored."""

_TIME_DIGITS = 12


def make_upload_id(wall_ms: int, unique: str) -> str:
    """Return the id of an upload that begins now. So ids are in the order of their beginnings."""
    return f"{wall_ms:0{_TIME_DIGITS}x}{unique}"


def marker(key: str, upload_id: str) -> str:
    """Return the key under which an upload is stored."""
    return f"{MARKERS}{key}\0{upload_id}"


def split_marker(stored: str) -> tuple[str, str]:
    """Return the key and the id of an upload from the key under which it is stored."""
    key, _, upload_id = stored.removeprefix(MARKERS).partition("\0")
    return key, upload_id


def parts_prefix(key: str, upload_id: str) -> str:
    """Return the beginning of the keys under which the parts of an upload are stored."""
    return f"{key}\0part/{upload_id}/"


def part_key(key: str, upload_id: str, number: int) -> str:
    """Return the key under which a part is stored."""
    return f"{parts_prefix(key, upload_id)}{number:05d}"


def list_key(key: str, upload_id: str) -> str:
    """Return the key under which the list of the parts is stored."""
    return f"{key}\0list/{upload_id}"


def upload_of(stored: str) -> tuple[str, str, int] | None:
    """Return the object, the upload and its beginning in milliseconds since the epoch, if a record
    belongs to an upload. Else None."""
    if stored.startswith(MARKERS):
        key, upload_id = split_marker(stored)
    else:
        key, _, rest = stored.partition("\0")
        kind, _, upload_id = rest.partition("/")
        if kind not in ("part", "list"):
            return None
        upload_id = upload_id.partition("/")[0]
    try:
        return key, upload_id, int(upload_id[:_TIME_DIGITS], 16)
    except ValueError:
        return None
