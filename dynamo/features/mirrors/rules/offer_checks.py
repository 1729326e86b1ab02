"""Validates incoming replicated versions. The sender is a client, not a trusted member."""

from __future__ import annotations

import re
from urllib.parse import parse_qsl

import msgspec

from dynamo.errors import BadRequest
from dynamo.features.access.rules.signature_v4 import CLOCK_SKEW_S_MAX
from dynamo.features.mirrors.rules.offers import BODY_BYTES_MAX, Offer
from dynamo.features.tags.rules import TAGS, encode_tags
from dynamo.kernel.model.documents import Document, join_documents
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION, min_attribute_stamp
from dynamo.kernel.model.formats.parts import PARTS_META, decode_parts
from dynamo.kernel.model.formats.versions import DELETE_MARKER, NULL, is_version_id, stamp_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.names import check_key

HEADERS_BYTES_MAX = 32 * 1024
"""Maximum metadata size of a replicated file, above the limit of every client API."""

PIECES_MAX = 10_000

_ETAG = re.compile(r"[0-9a-f]{0,64}(-[0-9]{1,5})?")
_BASE64 = "[A-Za-z0-9+/]{4,200}={0,2}"
_META = re.compile(
    r"[!#-'*+.^_`|~0-9A-Za-z-]*\n.*"
    r"|:(cache-control|expires|content-(disposition|encoding|language))\n.*"
    rf"|::checksum-[a-z0-9]{{3,12}}\n{_BASE64}(-[0-9]{{1,5}})?"
    rf"|::content-key\ncustomer {_BASE64}"
    r"|::parts\n[0-9]{1,5} [0-9]{1,7}"
    r"|::(?!checksum-|content-key|parts)[a-z-]{1,30}\n[\w -]{0,100}",
    re.DOTALL,
)
"""Matches a valid metadata name and value, separated by a line feed."""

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
    if not is_version_id(offer.version_id) or not _ETAG.fullmatch(offer.etag):
        raise bad_offer("The id or the ETag of the version is not valid.")
    max_stamp = (now_ms + CLOCK_SKEW_S_MAX * 1000) << LOGICAL_BITS
    if max(offer.stamp, 0 if offer.version_id == NULL else stamp_of(offer.version_id)) > max_stamp:
        raise bad_offer(
            "The file's timestamp is in the future. Synchronize the clocks of both clusters."
        )
    if offer.stamp < (not offer.is_deleted):
        raise bad_offer("The version has no timestamp.")
    headers = [f"{name}\n{value}" for name, value in offer.meta.items()]
    is_valid = all(map(_META.fullmatch, headers)) and "\n" not in "".join(offer.meta)
    if not is_valid or len(offer.content_type) + sum(map(len, headers)) > HEADERS_BYTES_MAX:
        raise bad_offer("The metadata of the file is not valid.")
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


def _is_valid_attribute(note: Document, max_stamp: int) -> bool:
    if note.name == TAGS:
        encode_tags(parse_qsl(note.text, keep_blank_values=True))
        return 0 <= note.stamp <= max_stamp and len(note.text) <= HEADERS_BYTES_MAX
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
