"""Declares each setting of a bucket: its permission, and what merges, backups and `apply` do.

A setting is a property or a configuration entry. A client's request cannot write an entry that is
missing here. One that a later release has written is withheld in a merge, and restored only under
the bucket's own name.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from dynamo.kernel.model.bucket import CLOSING, DELETION
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.migration import MIGRATION_RUN, MIGRATION_STATE
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING

IMPORTS = "imports"
"""The configuration entry that lists the former bucket ids whose files belong to this bucket."""

RECREATED = "recreated"
"""The configuration entry with the ids of a bucket that was recreated for isolated writes: its own,
and then its former ones, in hex and separated by spaces."""

CONFLICT = "merge-conflict"
"""The configuration entry that records in which settings two merged buckets differed."""

SNAPSHOT = "restored-snapshot"
"""The configuration entry with the time of the newest snapshot that a bucket has received whole."""

BOOKKEEPING = (
    *(CLOSING, DELETION, IMPORTS, RECREATED, CONFLICT, SNAPSHOT, MIGRATION_RUN, MIGRATION_STATE),
    *("listened", "restored", "restoring"),
)
"""The entries that are no settings, because the cluster writes them for itself."""

MergeRule = Literal["withhold", "older", "older silently", "either", "combine"]
"""What a bucket gets if two merging clusters disagree (`merging.merged_settings`).

withhold         the default, which deletes, shares and sends nothing
older            the older cluster's value
older silently   the same, but no conflict is reported, because no file is affected
either           the older cluster's value, or else the younger one's
combine          the result of a function for this setting
"""

RestoreRule = Literal["always", "same name", "after files", "access"]
"""When the restore of a backup writes a setting.

always           also under another name
same name        only under the bucket's own name
after files      the same, but last, because it would act on an incomplete bucket
access           with the permissions, and without what has been revoked since
"""


class Setting(NamedTuple):
    action: str
    """The S3 action that reads or changes it, without `Get` or `Put`.

    It is "" if S3 has none. A change then needs the permission to configure the bucket.
    """

    merge: MergeRule
    restore: RestoreRule

    in_apply: Mapping[str, str]
    """Its names in the file of `dynamo apply`, each with its field in `/v1`.

    If it has none, but an effect, an export warns that it is missing.
    """

    fields: tuple[str, ...] = ()
    """The fields of `/v1/buckets/{bucket}/settings` that show or change it."""

    label: str = ""
    """What messages call it, if not by its stored name."""

    risk: str = ""
    """Why it is withheld. It completes "The files of the other cluster can"."""

    has_effect: bool = True
    """False if it is stored only because S3 clients read it back."""


def _same(*names: str) -> dict[str, str]:
    return {name: name for name in names}


def _echo(action: str) -> Setting:
    return Setting(action, "older silently", "same name", in_apply={}, has_effect=False)


SETTINGS: Mapping[str, Setting] = {
    "n": Setting("", "combine", "always", _same("n")),
    "r": Setting("", "older", "always", _same("r")),
    "w": Setting("", "older", "always", _same("w")),
    "quorum": Setting("", "combine", "always", _same("quorum")),
    "max_bytes": Setting("", "older", "always", {"max": "max_bytes"}),
    "owner": Setting("", "older", "always", in_apply={}),  # A file has it as a grant.
    "public": Setting("", "withhold", "access", _same("public"), risk="become public"),
    "conflicts": Setting("", "withhold", "always", _same("conflicts"), risk="lose their siblings"),
    VERSIONING: Setting(
        "BucketVersioning", "combine", "always", _same("versioning"), fields=("versioning",)
    ),
    "mfa delete": _echo("BucketVersioning"),
    LOCK: Setting(
        "BucketObjectLockConfiguration",
        merge="combine",
        restore="always",
        in_apply={"object_lock": "locks", "default_retention": "default_retention"},
        fields=("locks", "default_retention"),
    ),
    "lifecycle": Setting(
        "LifecycleConfiguration",
        merge="withhold",
        restore="after files",
        in_apply={"lifecycle": "lifecycle", "keep_old": "old_versions"},
        fields=("old_versions", "expiry", "other_rules", "lifecycle"),
        risk="expire",
    ),
    "transition size": _echo("LifecycleConfiguration"),
    ENCRYPTION: Setting(
        "EncryptionConfiguration", "either", "always", _same("encryption"), fields=("encryption",)
    ),
    "blocked encryption": Setting("EncryptionConfiguration", "either", "always", in_apply={}),
    "bucket key": _echo("EncryptionConfiguration"),
    "cors": Setting("BucketCORS", "older", "same name", _same("cors"), fields=("cors",)),
    "tags": Setting(
        "BucketTagging", "older silently", "same name", _same("tags"), fields=("tags",)
    ),
    "website": Setting(
        "BucketWebsite",
        merge="withhold",
        restore="same name",
        in_apply=_same("website"),
        fields=("website",),
        risk="be served as a website",
    ),
    "code": Setting(
        "",
        merge="either",
        restore="same name",
        in_apply={"code": "code", "code_after": "after_s"},
        label="erasure code",
    ),
    "policy": Setting(
        "BucketPolicy",
        merge="combine",
        restore="access",
        in_apply=_same("policy"),
        fields=("policy",),
        risk="be opened to others by the policy",
    ),
    "acl": Setting(
        "BucketAcl",
        merge="withhold",
        restore="access",
        in_apply={},
        fields=("acl_grants",),
        label="ACL",
        risk="be opened to others by the ACL",
    ),
    "public-access": Setting(
        "BucketPublicAccessBlock",
        merge="combine",
        restore="access",
        in_apply=_same("public_access_block"),
        fields=("public_access_block", "public_blocked"),
    ),
    "ownership": Setting(
        "BucketOwnershipControls",
        merge="combine",
        restore="access",
        in_apply={},
        fields=("ownership",),
        label="object ownership",
    ),
    "notification": Setting(
        "BucketNotification",
        merge="withhold",
        restore="after files",
        in_apply={},
        label="webhooks",
        risk="be reported to webhooks",
    ),
    "replication": Setting(
        "ReplicationConfiguration",
        merge="withhold",
        restore="after files",
        in_apply={},
        label="mirrors",
        risk="be mirrored",
    ),
}
"""The settings by their stored names."""

APPLY_FIELDS = {
    name: field for setting in SETTINGS.values() for name, field in setting.in_apply.items()
}
"""The field in `/v1` for each name in the file of `dynamo apply`."""


def list_restored(rule: RestoreRule) -> tuple[str, ...]:
    """Return the names of the settings that a restore treats by `rule`."""
    return tuple(name for name, setting in SETTINGS.items() if setting.restore == rule)


def label_of(name: str) -> str:
    return (name in SETTINGS and SETTINGS[name].label) or name
