"""The rules by which two clusters of this store come to the same state of a file.

A mirror *offers* the state of each record of a changed file: a version or a delete, with the stamp
and the version's id that it has at home. The receiver takes an offer only if it is newer than what
it holds, and stores it under that same stamp. So all clusters choose the same winner, in whatever
order offers arrive, and an offer that comes twice or comes back changes nothing.

docs/internals/features/mirrors.md explains why this ends, and what could go wrong.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Literal

import msgspec

from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.documents import Document, Documents, join_documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LOCKS, REMOVED
from dynamo.kernel.model.formats.metadata import AUTHOR_META
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Version

RESOURCE = "dynamo-mirror"
"""The sub-resource of a bucket at which it greets mirrors (GET), and takes their offers (POST)."""

COPIED = "copied"
"""Name of the note on a copy. It names the sender, the state as it is stored, and the offer."""

COPIED_NOTES = (TAGS, *LOCKS)
"""Names of the notes that go with a version. Rights name keys of one cluster, so they stay."""

OFFERS_MAX = 128
"""Offers in one request."""

BODY_BYTES_MAX = 1024 * 1024
"""Size of the largest content that an offer carries. Larger ones are uploaded in pieces."""

REQUEST_BYTES_MAX = 8 * 1024 * 1024


class Greeting(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of a bucket to a mirror that wants to copy to it."""

    site: str
    """Names this life of the bucket among those of all clusters."""

    keeps_latest: bool
    is_owner: bool
    """True if the key of the mirror may configure the bucket, as it must to make offers."""

    has_versions: bool
    encrypts: bool
    has_mirrors: bool
    """True if the bucket is copied to other stores itself, so that changes may come back."""

    now_ms: int = 0
    """The time there. It is 0 from release 0.3, which replaces copies without asking."""


class Offer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of a record. `Version` explains the fields that have no text here."""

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
    """The content as it is stored, None unless it is small and at hand."""

    content_id: str = ""
    """Names a content that is uploaded in pieces. The reply then names the upload."""

    pieces: int = 0
    """The number of those pieces."""

    part_list: bytes = b""
    """The stored list of the parts in which a client has uploaded the file."""

    content_key: bytes = b""
    """The key of a content that is encrypted under the sender's key. The receiver uses its own."""

    over: int | None = None
    """The stamp of a state that the offer is to replace, even if that is newer."""

    is_forced: bool = False
    """True if that state is to be replaced even if it seems to be the same."""

    is_careful: bool = False
    """True if any other version is replaced only as `needs_asking` allows."""

    unasked_after_ms: int | None = None


class Offers(msgspec.Struct, frozen=True, kw_only=True):
    """The body of a request."""

    site: str
    """Names the sending bucket."""

    offers: list[Offer]
    is_trial: bool = False
    """True if the receiver is to change nothing."""


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer to an offer."""

    verdict: Literal["has", "stored", "wants", "asks", "newer", "refused"]
    """`wants`: the offer would be taken, but its content is missing, or this is a trial. `asks`: it
    would replace a version that the sender has to name."""

    stamp: int = 0
    has_file: bool = False
    """This and `stamp` describe what the receiver holds."""

    is_yours: bool = False
    """True if that state has come from the same sender."""

    etag: str = ""
    is_marker: bool = False
    arrived_ms: int = 0
    """The time at which that state was stored there."""

    has_other_notes: bool = False
    """True if it has other tags or locks than the offer."""

    has_mirrors: bool | None = None
    """`Greeting.has_mirrors` at this moment. None from release 0.3."""

    upload_id: str = ""
    lacking: tuple[int, ...] = ()
    """The numbers of the pieces that this upload still needs."""

    reason: str = ""
    """A sentence about a refusal."""


Step = Literal["nothing", "keep newer", "join notes", "replace"]
"""The things that a receiver can do with an offer."""


def make_offer(key: str, version_id: str, version: Version) -> Offer:
    """Return the offer of a version, without its content."""
    bare = Offer(key=key, version_id=version_id, stamp=version.stamp, etag=version.etag)
    if version.deleted:
        return msgspec.structs.replace(bare, is_deleted=True)
    return msgspec.structs.replace(
        bare,
        size=version.size,
        content_type=version.content_type,
        meta={name: text for name, text in version.meta.items() if name != AUTHOR_META},
        notes=tuple(note for note in version.notes if note.name in COPIED_NOTES),
    )


def judge(held: Version | None, offer: Offer, sender: str) -> Step:
    """Return what to do with an offer from the site `sender`, if a record shows `held`.

    A conditional write counts by its own stamp here. Its place (`Version.follows`) rests on what
    its cluster held at the time, and may lie before a tombstone that only the other one still has.
    """
    if held is None:
        return "replace"
    mine, its = _rank(held), (offer.stamp, offer.etag, offer.is_deleted)
    if offer.is_forced and offer.over == held.stamp:
        return "replace"
    if mine == its:
        return "nothing" if join_documents(held.notes, offer.notes) == held.notes else "join notes"
    if mine < its:
        return "replace"
    is_same = text_of(held.notes, COPIED) == _copied_text(sender, mine, offer)
    if is_same or (held.deleted and offer.is_deleted):
        return "nothing"
    return "replace" if offer.over == held.stamp else "keep newer"


def needs_asking(held: Version, offer: Offer, sender: str, *, has_mirrors: bool) -> bool:
    """Return True if the sender has to decide whether its offer replaces a live version."""
    if not offer.is_careful or offer.over == held.stamp:
        return False
    if offer.unasked_after_ms is None:
        return True
    return arrived_ms(held) < offer.unasked_after_ms if is_from(held, sender) else not has_mirrors


def describe_held(held: Version, offer: Offer, sender: str) -> Reply:
    """Return the reply `has` with all that the receiver tells about its state."""
    names = {TAGS, *(note.name for note in offer.notes)}
    return Reply(
        "has",
        held.stamp,
        not held.deleted,
        is_from(held, sender),
        etag=held.etag,
        is_marker=is_delete_marker(held),
        arrived_ms=arrived_ms(held),
        has_other_notes=not held.deleted
        and any(text_of(held.notes, name) != text_of(offer.notes, name) for name in names),
    )


def arrived_ms(held: Version) -> int:
    """Return the time at which a mirror or a client has stored a version here."""
    return wall_ms_of(next((note.stamp for note in held.notes if note.name == COPIED), held.stamp))


def stamp_for(held: Version | None, offer: Offer) -> int:
    """Return the stamp under which an offer replaces `held`. It is its own, unless that loses."""
    if held is None or _rank(held) < (offer.stamp, offer.etag, offer.is_deleted):
        return offer.stamp
    return held.stamp + 1


def notes_for(offer: Offer, sender: str, stamp: int, now: int) -> Documents:
    """Return the notes of a copy that is stored under `stamp`. `now` is a stamp too."""
    text = _copied_text(sender, (stamp, offer.etag, offer.is_deleted), offer)
    removed = [Document(REMOVED, now, "")] if offer.is_deleted else []
    return join_documents(offer.notes, [Document(COPIED, now, text)], removed)


def is_from(held: Version, site: str) -> bool:
    """Return True if `site` has sent this version or delete. Its notes may have changed since."""
    return text_of(held.notes, COPIED).startswith(f"{site} {_digest(_rank(held))} ")


def is_echo(version: Version, offer: Offer, receiver: str) -> bool:
    """Return True if the site `receiver` has itself sent all that the offer of a version says."""
    return text_of(version.notes, COPIED) == _copied_text(receiver, _rank(version), offer)


def _rank(version: Version) -> tuple[int, str, bool]:
    return version.stamp, version.etag, version.deleted


def _copied_text(sender: str, stored: tuple[int, str, bool], offer: Offer) -> str:
    offered = (offer.stamp, offer.etag, offer.is_deleted, offer.notes)
    return f"{sender} {_digest(stored)} {_digest(offered)}"


def _digest(value: object) -> str:
    return blake2b(msgspec.msgpack.encode(value), digest_size=6).hexdigest()
