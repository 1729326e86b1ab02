"""Messages and conflict resolution of the native cluster-to-cluster replication protocol.

The sender *offers* each version or delete with its original timestamp and version id. The receiver
stores it under that timestamp if it is newer than its own. All clusters therefore converge, even if
offers are reordered, duplicated or echoed. See docs/internals/features/mirrors.md.
"""

from hashlib import blake2b
from typing import Literal

import msgspec

from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.documents import Document, Documents, join_documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED
from dynamo.kernel.model.formats.metadata import AUTHOR_META, UPLOAD_HEADERS_META, UPLOADED_META
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

RESOURCE = "dynamo-mirror"
"""The S3 bucket subresource for the replication handshake (GET) and data (POST)."""

COPIED = "copied"
"""Name of the attribute that records where a version was replicated from, to prevent loops."""

COPIED_ATTRIBUTES = (TAGS, *LOCKS)
"""The version attributes that are replicated. ACLs are not, since access keys are per cluster."""

LOCAL_META = (AUTHOR_META, UPLOAD_HEADERS_META, UPLOADED_META)
"""The metadata about the request that wrote a version. It means nothing in another cluster."""

OFFERS_MAX = 128
"""Maximum offers per request."""

BODY_BYTES_MAX = 1024 * 1024
"""Maximum inline content size. Larger content uses a multipart upload."""

REQUEST_BYTES_MAX = 8 * 1024 * 1024


class Greeting(msgspec.Struct, frozen=True, kw_only=True):
    """The target bucket's response to the replication handshake."""

    site: str
    """A globally unique id for this generation of the bucket."""

    keeps_latest: bool
    is_owner: bool
    """True if the mirror's access key owns the bucket, which native replication requires."""

    has_versions: bool
    encrypts: bool
    has_mirrors: bool
    """True if the target bucket has mirrors too, so changes may replicate back."""

    now_ms: int
    """The target's current time."""


class Offer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version or delete to replicate. See `Version` for the undocumented fields."""

    key: str
    version_id: str
    stamp: int
    etag: str = ""
    is_deleted: bool = False
    size: int = 0
    content_type: str = ""
    meta: dict[str, str] = {}
    notes: Documents = ()

    body: bytes | None = None
    """The content as stored, or None if it is not sent inline."""

    content_id: str = ""
    """Identifies content that is sent by multipart upload. The reply carries the upload id."""

    pieces: int = 0
    """Number of parts in that multipart upload."""

    part_list: bytes = b""
    """The encoded part list of the client's original multipart upload."""

    content_key: bytes = b""
    """The data key of SSE-S3 content. The receiver wraps it with its own cluster key."""

    over: int | None = None
    """Timestamp of a target version to overwrite, even if that version is newer."""

    is_forced: bool = False
    """True to overwrite the version named by `over` even if it appears identical."""

    is_careful: bool = False
    """True if the receiver must request confirmation before overwriting a possible last copy."""

    unasked_after_ms: int | None = None


class Offers(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a replication request."""

    site: str
    """The globally unique id of the source bucket."""

    offers: list[Offer]
    is_trial: bool = False
    """True for a dry run."""


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The receiver's result for one `Offer`."""

    verdict: Literal["has", "stored", "wants", "asks", "newer", "refused"]
    """The outcome. `wants`: the receiver would store the version, but needs the content or is in a
    dry run. `asks`: the sender must confirm the overwrite with `Offer.over`."""

    stamp: int = 0
    has_file: bool = False
    """True if the receiver has a live version, whose timestamp is `stamp`."""

    is_yours: bool = False
    """True if the receiver's version came from this sender."""

    etag: str = ""
    is_marker: bool = False
    arrived_ms: int = 0
    """When the receiver stored its version."""

    has_other_notes: bool = False
    """True if the receiver's tags or object locks differ from the offered ones."""

    has_mirrors: bool | None = None
    """Whether the target bucket has mirrors of its own. None if the offer is refused."""

    upload_id: str = ""
    lacking: tuple[int, ...] = ()
    """Part numbers that the multipart upload still needs."""

    reason: str = ""
    """Why the offer was rejected."""

    is_unavailable: bool = False
    """True if the receiver was unavailable, for example without a quorum, and did not object."""


OfferAction = Literal["nothing", "keep newer", "join notes", "replace"]


def make_offer(key: str, version_id: str, version: Version) -> Offer:
    """Build the replication message for a version, without its content."""
    offer = Offer(key=key, version_id=version_id, stamp=version.stamp, etag=version.etag)
    if version.deleted:
        return msgspec.structs.replace(offer, is_deleted=True)
    return msgspec.structs.replace(
        offer,
        size=version.size,
        content_type=version.content_type,
        meta={name: value for name, value in version.meta.items() if name not in LOCAL_META},
        notes=tuple(note for note in version.notes if note.name in COPIED_ATTRIBUTES),
    )


def choose_offer_action(local: Version | None, offer: Offer, sender: str) -> OfferAction:
    """Decide how to apply an offer from `sender`, given the locally stored version `local`.

    Conditional writes are ranked by timestamp, not by `Version.follows`. That position is local to
    one cluster, and could precede a tombstone that only the other cluster still has.
    """
    if local is None:
        return "replace"
    local_rank = _rank_version(local)
    offered_rank = (offer.stamp, offer.etag, offer.is_deleted)
    if offer.is_forced and offer.over == local.stamp:
        return "replace"
    if local_rank == offered_rank:
        return (
            "nothing" if join_documents(local.notes, offer.notes) == local.notes else "join notes"
        )
    if local_rank < offered_rank:
        return "replace"
    is_same = text_of(local.notes, COPIED) == _encode_origin(sender, local_rank, offer)
    if is_same or (local.deleted and offer.is_deleted):
        return "nothing"
    return "replace" if offer.over == local.stamp else "keep newer"


def needs_confirmation(local: Version, offer: Offer, sender: str, *, has_mirrors: bool) -> bool:
    """Return True if the sender must confirm before its offer overwrites a live version."""
    if not offer.is_careful or offer.over == local.stamp:
        return False
    if offer.unasked_after_ms is None:
        return True
    return (
        arrived_ms(local) < offer.unasked_after_ms
        if is_copied_from(local, sender)
        else not has_mirrors
    )


def describe_local_version(local: Version, offer: Offer, sender: str) -> Reply:
    """Build a reply that describes the version already stored on the receiver."""
    names = {TAGS, *(note.name for note in offer.notes)}
    return Reply(
        "has",
        local.stamp,
        not local.deleted,
        is_copied_from(local, sender),
        etag=local.etag,
        is_marker=is_delete_marker(local),
        arrived_ms=arrived_ms(local),
        has_other_notes=not local.deleted
        and any(text_of(local.notes, name) != text_of(offer.notes, name) for name in names),
    )


def arrived_ms(local: Version) -> int:
    """Return when a version was stored in this cluster, by replication or by a client."""
    return wall_ms_of(
        next((note.stamp for note in local.notes if note.name == COPIED), local.stamp)
    )


def choose_stamp(local: Version | None, offer: Offer) -> int:
    """Return the incoming version's timestamp, raised if needed to supersede the stored one."""
    if local is None or _rank_version(local) < (offer.stamp, offer.etag, offer.is_deleted):
        return offer.stamp
    return local.stamp + 1


def make_attributes(offer: Offer, sender: str, stamp: int, now_stamp: int) -> Documents:
    """Return the attributes to store with a replicated version."""
    origin = _encode_origin(sender, (stamp, offer.etag, offer.is_deleted), offer)
    removal_notes = [Document(REMOVED, now_stamp, "")] if offer.is_deleted else []
    return join_documents(offer.notes, [Document(COPIED, now_stamp, origin)], removal_notes)


def is_copied_from(local: Version, site: str) -> bool:
    """Return True if this version or delete was replicated from `site`, ignoring later tag
    changes."""
    return text_of(local.notes, COPIED).startswith(f"{site} {_digest(_rank_version(local))} ")


def is_echo(version: Version, offer: Offer, receiver: str) -> bool:
    """Return True if an offer would only send back what `receiver` itself has sent."""
    return text_of(version.notes, COPIED) == _encode_origin(receiver, _rank_version(version), offer)


def _rank_version(version: Version) -> tuple[int, str, bool]:
    return version.stamp, version.etag, version.deleted


def _encode_origin(sender: str, stored_rank: tuple[int, str, bool], offer: Offer) -> str:
    offered_state = (offer.stamp, offer.etag, offer.is_deleted, offer.notes)
    return f"{sender} {_digest(stored_rank)} {_digest(offered_state)}"


def _digest(value: object) -> str:
    return blake2b(msgspec.msgpack.encode(value), digest_size=6).hexdigest()
