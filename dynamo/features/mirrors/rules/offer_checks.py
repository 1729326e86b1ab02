"""Validates incoming replicated versions. The sender is a client, not a trusted member.

A refusal is final, so nothing that a store can write may be refused. Metadata is therefore opaque,
except for the entries that this store parses.
"""

import re
from urllib.parse import parse_qsl, urlencode

import msgspec

from dynamo.errors import BadRequest
from dynamo.features.access.rules.signature_v4 import CLOCK_SKEW_S_MAX
from dynamo.features.mirrors.rules.offers import BODY_BYTES_MAX, Offer
from dynamo.features.tags.rules import TAGS
from dynamo.features.versioning.rules.history import HISTORY
from dynamo.kernel.model.documents import Document, join_documents
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION, min_attribute_stamp
from dynamo.kernel.model.formats.metadata import (
    CHECKSUM_META_PREFIX,
    ETAG,
    HTTP_HEADER_NAMES,
    HTTP_HEADER_PREFIX,
    KEY_META,
    SYSTEM_META_PREFIX,
    is_user_meta_name,
)
from dynamo.kernel.model.formats.parts import PARTS_META, decode_parts
from dynamo.kernel.model.formats.upload_names import UPLOAD_META
from dynamo.kernel.model.formats.versions import DELETE_MARKER, NULL, is_version_id, stamp_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.names import check_key

HEADERS_BYTES_MAX = 32 * 1024
"""Maximum metadata size of a replicated file, above the limit of every client API."""

PIECES_MAX = 10_000

TAGS_BYTES_MAX = 64 * 1024
"""Maximum size of the encoded tags, above that of the longest valid ones."""

_BASE64 = "[A-Za-z0-9+/]{4,200}={0,2}"
_CHECKSUM = re.compile(f"{_BASE64}(-[0-9]{{1,5}})?")
_SHORT_TEXT = re.compile(r"[^\x00-\x1f]{0,100}")
_PARSED_META = {
    KEY_META: re.compile(f"customer {_BASE64}"),
    PARTS_META: re.compile("[0-9]{1,5} [0-9]{1,7}"),
    HISTORY: _SHORT_TEXT,
    UPLOAD_META: _SHORT_TEXT,
}
"""The system entries whose readers rely on a format or a length."""

_LOCKS = {
    RETENTION: re.compile(r"((GOVERNANCE|COMPLIANCE) [0-9]{1,15})?"),
    LEGAL_HOLD: re.compile("(ON|OFF)?"),
}
_ACTIONS = {
    TAGS: "PutObjectTagging",
    RETENTION: "PutObjectRetention",
    LEGAL_HOLD: "PutObjectLegalHold",
}
_YEAR_10000_MS = 253_402_300_800_000
_NONCE_BYTES = (0, 8)
_KEY_BYTES = (0, 32)


def check_offer(offer: Offer, now_ms: int) -> None:
    """Raise `BadRequest` unless the offer describes a version that a cluster could have created."""
    check_key(offer.key)
    if not is_version_id(offer.version_id) or not ETAG.fullmatch(offer.etag or "0"):
        raise bad_offer("The id or the ETag of the version is not valid.")
    max_stamp = (now_ms + CLOCK_SKEW_S_MAX * 1000) << LOGICAL_BITS
    if max(offer.stamp, 0 if offer.version_id == NULL else stamp_of(offer.version_id)) > max_stamp:
        raise bad_offer(
            "The file's timestamp is in the future. Synchronize the clocks of both clusters."
        )
    if offer.stamp < (not offer.is_deleted):
        raise bad_offer("The version has no timestamp.")
    for name, value in offer.meta.items():
        if not _is_valid_entry(name, value):
            raise bad_offer(f"The metadata entry {name[:100]!r} of the file is not valid.")
    texts = (offer.content_type, *offer.meta, *offer.meta.values())
    if sum(map(len, texts)) > HEADERS_BYTES_MAX:
        raise bad_offer("The metadata of the file is too large.")
    if join_documents(offer.notes) != offer.notes or not all(
        _is_valid_attribute(note, max_stamp) for note in offer.notes
    ):
        raise bad_offer("The tags or the locks of the file are not valid.")
    if not _is_valid_content(offer):
        raise bad_offer("The content of the file does not match its declared size or format.")


def required_s3_actions(offer: Offer) -> list[str]:
    """Return the S3 actions that the sender needs permission for to store this offer."""
    if offer.is_deleted:
        return ["DeleteObject" if offer.version_id == NULL else "DeleteObjectVersion"]
    action = "DeleteObject" if DELETE_MARKER in offer.meta else "PutObject"
    return [action, *(_ACTIONS[note.name] for note in offer.notes)]


def _is_valid_entry(name: str, value: str) -> bool:
    if name.startswith(CHECKSUM_META_PREFIX):
        algorithm = name.removeprefix(CHECKSUM_META_PREFIX)
        return algorithm.isascii() and algorithm.isalnum() and bool(_CHECKSUM.fullmatch(value))
    if name.startswith(SYSTEM_META_PREFIX):
        return name not in _PARSED_META or bool(_PARSED_META[name].fullmatch(value))
    if name.startswith(HTTP_HEADER_PREFIX):
        return name.removeprefix(HTTP_HEADER_PREFIX) in HTTP_HEADER_NAMES
    return is_user_meta_name(name.encode())


def _is_valid_attribute(note: Document, max_stamp: int) -> bool:
    if note.name == TAGS:
        # A migration stores the tags of another store, whose limits may differ.
        is_encoded = len(note.text) <= TAGS_BYTES_MAX and note.text == urlencode(
            parse_qsl(note.text, keep_blank_values=True)
        )
        return is_encoded and 0 <= note.stamp <= max_stamp
    if note.name not in _LOCKS or not _LOCKS[note.name].fullmatch(note.text):
        return False
    if note.name == LEGAL_HOLD:
        return 0 <= note.stamp <= max_stamp
    # Retention timestamps are derived from the retain-until date, so they can be far in the future.
    max_retention_stamp = min_attribute_stamp(RETENTION, f"COMPLIANCE {_YEAR_10000_MS}")
    return (
        0 <= note.stamp <= max_retention_stamp
        and int(note.text.partition(" ")[2] or 0) < _YEAR_10000_MS
    )


def _is_valid_content(offer: Offer) -> bool:
    if offer.is_deleted:
        return not (offer.size or offer.meta or offer.notes or offer.body or offer.content_id)
    if len(offer.content_key) not in _KEY_BYTES or not 0 <= offer.pieces <= PIECES_MAX:
        return False
    if offer.body is not None:
        is_single_part = not offer.content_id and PARTS_META not in offer.meta
        return is_single_part and len(offer.body) == offer.size <= BODY_BYTES_MAX
    if not offer.content_id or PARTS_META not in offer.meta:
        return not offer.part_list
    try:
        parts = decode_parts(offer.part_list)
    except msgspec.MsgspecError:
        return False
    return (
        offer.meta[PARTS_META] == f"{len(parts)} {len(offer.part_list)}"
        and len(offer.part_list) < BODY_BYTES_MAX
        and sum(part.size for part in parts) == offer.size
        and all(part.size >= 0 and len(part.nonce) in _NONCE_BYTES for part in parts)
    )


def bad_offer(detail: str) -> BadRequest:
    return BadRequest("bad_offer", detail)
