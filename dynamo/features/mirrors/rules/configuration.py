"""The stored configuration of mirrors and remotes.

A *remote* is an S3 endpoint with credentials, stored in the bucket table. A *mirror* replicates a
bucket to a bucket on a remote, and is part of the source bucket's configuration.
"""

import re
from collections.abc import Container, Sequence
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from dynamo.api.mirrors import Decision
from dynamo.errors import BadRequest
from dynamo.features.feed.rules.subscriptions import REPLICATION
from dynamo.features.mirrors.rules.last_copies import Deletes
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties

MIRRORS_MAX = 20
"""Maximum mirrors per bucket."""


_REMOTE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_BUCKET_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,254}")


class Remote(msgspec.Struct, frozen=True, kw_only=True):
    """A remote S3 endpoint and its credentials."""

    url: str
    """The scheme, the host and the port."""

    region: str = "us-east-1"
    key_id: str = ""
    """The access key id, or "" for anonymous access."""

    secret: bytes = b""
    """The secret key, encrypted by `dynamo.features.encryption.rules.sealing`."""

    ca: str = ""
    """CA certificates in PEM format, or "" for the system trust store."""

    bytes_per_s: int = 0
    """The bandwidth that each mirror may use, 0 for no limit."""

    only_for: str = ""
    """Restricts the remote to one mirror, as `SOURCE_BUCKET/TARGET_BUCKET`. Empty allows all."""

    bucket_id: bytes = b""
    """The id of the source bucket in `only_for`, since another user could reuse its name."""

    def is_allowed_for(self, bucket: Bucket, target_bucket: str) -> bool:
        """Return True if a mirror between these two buckets may use the remote."""
        scope = f"{bucket.name}/{target_bucket}", bucket.bucket_id
        return not self.only_for or (self.only_for, self.bucket_id) == scope


class MirrorRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A rule that replicates a bucket's files to a remote."""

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
    """If several rules match a file and target, the highest priority sets the delete policy."""

    role: str = ""
    arn: str = ""
    """The destination ARN. Like `role`, it is stored only for S3 clients to read back."""

    begun_ms: int = 0
    """When the mirror last started a full scan, in Unix milliseconds."""

    site: str = ""
    """The target bucket's unique id, or "" if unknown. A change triggers a full scan."""

    deletes_since_ms: int = 0
    """When the current delete policy took effect, or 0 if the rule does not record that."""

    resumed_ms: int = 0
    """When an operator last requested a rescan."""

    verified_ms: int = 0
    """When an operator last cleared the warnings of omitted metadata and of returned files."""

    decision: Decision | None = None
    decided_ms: int = 0
    """When the operator chose `decision`. It applies only to copies that existed by then."""

    @property
    def deletes(self) -> Deletes:
        return "all" if self.copies_deletes else "markers" if self.copies_markers else "none"

    def with_rescan(self, now_ms: int, decision: Decision | None = None) -> MirrorRule:
        """Return the rule with a rescan requested, and optionally a conflict resolution."""
        rule = replace(self, resumed_ms=max(now_ms, self.resumed_ms + 1))
        return replace(rule, decision=decision, decided_ms=rule.resumed_ms) if decision else rule

    def with_deletes(self, deletes: Deletes) -> MirrorRule:
        return replace(self, copies_deletes=deletes == "all", copies_markers=deletes == "markers")

    @property
    def route(self) -> tuple[str, str, str]:
        """(remote, target bucket, prefix), which is unique among a bucket's mirrors."""
        return self.remote, self.bucket, self.prefix

    def delivery_id(self, url: str) -> str:
        """Return the id of the mirror's checkpoint. A new id causes a full scan."""
        identity = [*self.route, url, self.copies_deletes, self.begun_ms]
        identity += ["markers"] if self.copies_markers else []
        return blake2b(msgspec.json.encode(identity), digest_size=8).hexdigest()


_mirrors_decoder = msgspec.json.Decoder(list[MirrorRule])


def mirrors_of(properties: BucketProperties) -> list[MirrorRule]:
    document = properties.document(REPLICATION)
    return _mirrors_decoder.decode(document) if document else []


def replace_mirrors(
    properties: BucketProperties, new_mirrors: Sequence[MirrorRule], now_ms: int
) -> dict[str, str]:
    """Return the configuration update that sets these mirrors. Existing ones keep their progress.

    Raise `BadRequest` for duplicates or too many mirrors.
    """
    if len(new_mirrors) > MIRRORS_MAX:
        raise bad_mirror(f"A bucket can have at most {MIRRORS_MAX} mirrors. Remove one first.")
    if min(len({rule.id for rule in new_mirrors}), len({rule.route for rule in new_mirrors})) < len(
        new_mirrors
    ):
        raise bad_mirror("Two mirrors have the same id, or the same prefix and target.")
    old_mirrors = mirrors_of(properties)
    old_by_route = {mirror.route: mirror for mirror in old_mirrors}
    # Without versioning, `markers` replicates every delete too.
    complete_modes = ("all",) if versioning_of(properties) else ("all", "markers")
    mirrors = []
    for mirror in new_mirrors:
        old_rule = old_by_route.get(mirror.route)
        new_rule = replace(mirror, begun_ms=now_ms, deletes_since_ms=now_ms)
        if old_rule is not None and old_rule.is_enabled:
            new_rule = replace(new_rule, begun_ms=old_rule.begun_ms, site=old_rule.site)
        if old_rule is not None and _delete_restrictions(
            old_rule, old_mirrors, complete_modes
        ) == _delete_restrictions(mirror, new_mirrors, complete_modes):
            new_rule = replace(new_rule, deletes_since_ms=old_rule.deletes_since_ms)
        if old_rule is not None and mirror.resumed_ms <= old_rule.resumed_ms:
            rescan_fields = ("resumed_ms", "verified_ms", "decision", "decided_ms")
            new_rule = replace(
                new_rule, **{name: getattr(old_rule, name) for name in rescan_fields}
            )
        mirrors.append(new_rule)
    return _encode_mirrors(mirrors)


def _delete_restrictions(
    mirror: MirrorRule, mirrors: Sequence[MirrorRule], complete_modes: Container[str]
) -> set[tuple[object, ...]]:
    """Summarize the overlapping rules that restrict this mirror's delete replication."""
    return {
        (rule.prefix, rule.deletes, _rank_rule(rule) > _rank_rule(mirror))
        for rule in mirrors
        if rule.route[:2] == mirror.route[:2] and rule.deletes not in complete_modes
        if rule.is_enabled or rule.route == mirror.route
        if rule.prefix.startswith(mirror.prefix) or mirror.prefix.startswith(rule.prefix)
    }


def choose_rule(mirror: MirrorRule, mirrors: Sequence[MirrorRule], key: str) -> MirrorRule:
    """Return the highest-priority rule for a key, which sets its delete policy."""
    matching_rules = (
        rule
        for rule in mirrors
        if rule.route[:2] == mirror.route[:2] and rule.is_enabled and key.startswith(rule.prefix)
    )
    return max((mirror, *matching_rules), key=_rank_rule)


def _rank_rule(mirror: MirrorRule) -> tuple[int, int]:
    """Return a rule's priority. On a tie, the rule that deletes least wins."""
    return mirror.priority or 0, ("all", "markers", "none").index(mirror.deletes)


def record_target_id(
    properties: BucketProperties, destination: tuple[str, str], site: str, now_ms: int
) -> dict[str, str]:
    """Return the configuration update, if any, that records a target bucket's id ("" if missing).

    `destination` is (remote, bucket). Mirrors that knew a different id restart with a full scan.
    """
    old_mirrors = mirrors_of(properties)
    new_mirrors = [
        replace(
            rule, site=site, begun_ms=max(now_ms, rule.begun_ms + 1) if rule.site else rule.begun_ms
        )
        if rule.route[:2] == destination and rule.site != site
        else rule
        for rule in old_mirrors
    ]
    return {} if new_mirrors == old_mirrors else _encode_mirrors(new_mirrors)


def _encode_mirrors(mirrors: Sequence[MirrorRule]) -> dict[str, str]:
    return {REPLICATION: msgspec.json.encode(mirrors).decode() if mirrors else ""}


def make_mirror_id(route: tuple[str, str, str]) -> str:
    return blake2b(msgspec.json.encode(route), digest_size=3).hexdigest()


def check_remote_name(name: str) -> str:
    """Return the name of a remote. Raise `BadRequest` if it is not valid."""
    if not _REMOTE_NAME.fullmatch(name):
        raise bad_mirror("A remote name must have 1 to 64 letters, digits, dots and hyphens.")
    return name


def check_target_bucket(name: str) -> str:
    """Return the target bucket name, or raise `BadRequest` if it is invalid in S3."""
    if not _BUCKET_NAME.fullmatch(name):
        raise bad_mirror(
            f"{name!r} is not a valid S3 bucket name. Specify a target bucket with lowercase "
            "letters, digits, dots and hyphens."
        )
    return name


def bad_mirror(detail: str) -> BadRequest:
    return BadRequest("bad_mirror", detail)
