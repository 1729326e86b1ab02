"""Mirrors and remotes, as they are stored.

A *remote* is another S3 store that an operator has named, with a key for it. Each is an entry of
the table of buckets (`dynamo.features.access.rules.entries`). A *mirror* copies the files of a
bucket into a bucket of a remote. The mirrors of a bucket are one of its documents.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from hashlib import blake2b
from typing import Literal

import msgspec
from msgspec.structs import replace

from dynamo.errors import BadRequest
from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.rules.last_copies import Deletes
from dynamo.kernel.model.bucket import Bucket, BucketProperties

MIRRORS_MAX = 20
"""Mirrors of one bucket."""

Decision = Literal["fetch", "overwrite"]
"""The ways to go on if the other side is ahead: bring its files here, or give them up."""

_REMOTE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_BUCKET_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")


class Remote(msgspec.Struct, frozen=True, kw_only=True):
    """Another S3 store."""

    url: str
    """The scheme, the host and the port."""

    region: str = "us-east-1"
    key_id: str = ""
    """The id of the access key, "" if the store needs none."""

    secret: bytes = b""
    """The secret of that key, encrypted (`dynamo.features.encryption.rules.sealing`)."""

    ca: str = ""
    """The certificates of the authorities to trust, in PEM. "" stands for those of the system."""

    bytes_per_s: int = 0
    """The bandwidth that each mirror may use, 0 for no limit."""

    only_for: str = ""
    """The only mirror that may use the remote, as `BUCKET/BUCKET THERE`. With "", all may."""

    bucket_id: bytes = b""
    """The id of the first of these buckets. Somebody else may make one with its name later."""

    def is_for(self, bucket: Bucket, bucket_there: str) -> bool:
        """Return True if a mirror between these two buckets may use the remote."""
        wanted = f"{bucket.name}/{bucket_there}", bucket.bucket_id
        return not self.only_for or (self.only_for, self.bucket_id) == wanted


class MirrorRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The order to copy a bucket's files to a remote."""

    id: str
    remote: str
    bucket: str
    """The name of the bucket at the remote."""

    prefix: str = ""
    copies_deletes: bool = True

    copies_markers: bool = False
    """True if delete markers are copied although `copies_deletes` is False."""

    is_enabled: bool = True

    priority: int | None = None
    """If several mirrors copy a file to one destination, the highest priority decides."""

    role: str = ""
    arn: str = ""
    """This and the field above have no effect. S3 clients expect to get them back."""

    begun_ms: int = 0
    """The time at which the mirror began with all files, in milliseconds since the epoch."""

    site: str = ""
    """Names the bucket at the remote as it was found, "" if it was not found yet. If that bucket is
    lost, the mirror begins again."""

    deletes_since_ms: int = 0
    """The time since which deletes are copied as now. It is 0 if release 0.3 has made the rule."""

    resumed_ms: int = 0
    """The last time at which somebody has asked the mirror to look at all files."""

    verified_ms: int = 0
    """The last of these times at which a verification had just found all copies equal."""

    decision: Decision | None = None
    decided_ms: int = 0
    """`decision` holds for the copies that were there at this time, and may be the last ones."""

    @property
    def deletes(self) -> Deletes:
        """The deletes that are copied."""
        return "all" if self.copies_deletes else "markers" if self.copies_markers else "none"

    def resumed(self, now_ms: int, decision: Decision | None = None) -> MirrorRule:
        """Return the rule after somebody has asked the mirror to look at all files."""
        rule = replace(self, resumed_ms=max(now_ms, self.resumed_ms + 1))
        return replace(rule, decision=decision, decided_ms=rule.resumed_ms) if decision else rule

    def with_deletes(self, deletes: Deletes) -> MirrorRule:
        """Return the rule that copies these deletes."""
        return replace(self, copies_deletes=deletes == "all", copies_markers=deletes == "markers")

    @property
    def route(self) -> tuple[str, str, str]:
        """The destination and the prefix. Two mirrors of a bucket never have the same."""
        return self.remote, self.bucket, self.prefix

    def delivery_id(self, url: str) -> str:
        """Return the name of the mirror's progress. With a new one, all files are looked at."""
        told = [*self.route, url, self.copies_deletes, self.begun_ms]
        told += ["markers"] if self.copies_markers else []
        return blake2b(msgspec.json.encode(told), digest_size=8).hexdigest()


_mirrors = msgspec.json.Decoder(list[MirrorRule])


def mirrors_of(properties: BucketProperties) -> list[MirrorRule]:
    """Return the mirrors of a bucket."""
    text = properties.document(REPLICATION)
    return _mirrors.decode(text) if text else []


def replace_mirrors(
    properties: BucketProperties, wanted: Sequence[MirrorRule], now_ms: int
) -> dict[str, str]:
    """Return the documents that give a bucket these mirrors. Those that it has go on.

    Raise `BadRequest` if the mirrors are too many, or if two of them are alike.
    """
    if len(wanted) > MIRRORS_MAX:
        raise bad_mirror(f"A bucket can have at most {MIRRORS_MAX} mirrors. Remove one first.")
    if min(len({m.id for m in wanted}), len({m.route for m in wanted})) < len(wanted):
        raise bad_mirror("Two mirrors have the same id, or the same prefix and target.")
    before = mirrors_of(properties)
    known = {mirror.route: mirror for mirror in before}
    mirrors = []
    for mirror in wanted:
        old = known.get(mirror.route)
        new = replace(mirror, begun_ms=now_ms, deletes_since_ms=now_ms)
        if old is not None and old.is_enabled:
            new = replace(new, begun_ms=old.begun_ms, site=old.site)
        if old is not None and _sparing(old, before) == _sparing(mirror, wanted):
            new = replace(new, deletes_since_ms=old.deletes_since_ms)
        if old is not None and mirror.resumed_ms <= old.resumed_ms:
            kept = ("resumed_ms", "verified_ms", "decision", "decided_ms")
            new = replace(new, **{name: getattr(old, name) for name in kept})
        mirrors.append(new)
    return _documents(mirrors)


def _sparing(mirror: MirrorRule, mirrors: Sequence[MirrorRule]) -> set[tuple[object, ...]]:
    """Return all that keeps a mirror from copying deletes."""
    return {
        (each.prefix, each.deletes, _rank(each) > _rank(mirror))
        for each in mirrors
        if each.route[:2] == mirror.route[:2] and each.deletes != "all"
        if each.is_enabled or each.route == mirror.route
        if each.prefix.startswith(mirror.prefix) or mirror.prefix.startswith(each.prefix)
    }


def choose_rule(mirror: MirrorRule, mirrors: Sequence[MirrorRule], key: str) -> MirrorRule:
    """Return the rule that decides on the deletes of a file which `mirror` copies."""
    rivals = (
        each
        for each in mirrors
        if each.route[:2] == mirror.route[:2] and each.is_enabled and key.startswith(each.prefix)
    )
    return max((mirror, *rivals), key=_rank)


def _rank(mirror: MirrorRule) -> tuple[int, int]:
    """Return the priority of a rule. Among equals, that which deletes least wins."""
    return mirror.priority or 0, ("all", "markers", "none").index(mirror.deletes)


def note_site(
    properties: BucketProperties, destination: tuple[str, str], site: str, now_ms: int
) -> dict[str, str]:
    """Return the documents which say that a destination is the bucket `site`, or with "" none.

    `destination` has the names of a remote and of its bucket. If a mirror had found another one
    there, its copies are gone, and it begins again. The result is empty if nothing is new.
    """
    before = mirrors_of(properties)
    after = [
        replace(
            old, site=site, begun_ms=max(now_ms, old.begun_ms + 1) if old.site else old.begun_ms
        )
        if old.route[:2] == destination and old.site != site
        else old
        for old in before
    ]
    return {} if after == before else _documents(after)


def _documents(mirrors: Sequence[MirrorRule]) -> dict[str, str]:
    return {REPLICATION: msgspec.json.encode(mirrors).decode() if mirrors else ""}


def make_mirror_id(route: tuple[str, str, str]) -> str:
    """Return the id of a mirror to which its client has given none."""
    return blake2b(msgspec.json.encode(route), digest_size=3).hexdigest()


def check_remote_name(name: str) -> str:
    """Return the name of a remote. Raise `BadRequest` if it is not valid."""
    if not _REMOTE_NAME.fullmatch(name):
        raise bad_mirror("A remote name must have 1 to 64 letters, digits, dots and hyphens.")
    return name


def check_bucket_there(name: str) -> str:
    """Return the name of a bucket at a remote. Raise `BadRequest` if no S3 store takes it."""
    if not _BUCKET_NAME.fullmatch(name):
        raise bad_mirror(
            f"{name!r} is not a valid S3 bucket name. Specify a target bucket with lowercase "
            "letters, digits, dots and hyphens."
        )
    return name


def bad_mirror(detail: str) -> BadRequest:
    """Return the error for a mirror or a remote that cannot be as a client wants it."""
    return BadRequest("bad_mirror", detail)
