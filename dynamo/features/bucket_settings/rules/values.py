"""The values of bucket settings, as `/v1` and the audit log show them."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import (
    ACL,
    BLOCK,
    OWNERSHIP,
    POLICY,
    PublicAccessBlock,
    rules_from_properties,
)
from dynamo.features.access.rules.cors import CorsRule
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.lifecycle.aws_format import rules_to_json
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    decode_rules,
)
from dynamo.features.lifecycle.settings import (
    ExpiryRule,
    KeptVersions,
    describe_rules,
)
from dynamo.features.object_lock.rules import (
    Mode,
    default_retention,
)
from dynamo.features.tags.rules import TAGS, decode_tags
from dynamo.features.versioning.rules.states import Versioning, versioning_state
from dynamo.features.website.rules import (
    WEBSITE,
    Website,
    decode_site,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.settings import SETTINGS
from dynamo.kernel.model.formats.versions import (
    LOCK,
    VERSIONING,
    supports_object_lock,
)
from dynamo.kernel.model.merging.merged_settings import (
    PROPERTY_DEFAULTS,
    list_differing,
    read_settings,
)
from dynamo.text.setting_changes import ChangeWarning, SettingChange


class _DefaultRetention(msgspec.Struct):
    """The lock that a new file gets unless its upload specifies one."""

    mode: Mode
    days: int | None
    years: int | None


class Replication(msgspec.Struct):
    """The values that requests use, given the cluster's defaults and its number of nodes."""

    n: int
    r: int
    w: int
    quorum: Literal["sloppy", "strict"]


class Settings(msgspec.Struct):
    """The settings of a bucket that the client may read. After a PUT, only those that it sent."""

    versioning: Versioning | UnsetType = UNSET
    old_versions: KeptVersions | UnsetType | None = UNSET
    """How long noncurrent versions are retained. None means indefinitely."""

    expiry: list[ExpiryRule] | UnsetType = UNSET
    other_rules: list[str] | UnsetType = UNSET
    """The ids of lifecycle rules that `expiry` and `old_versions` cannot express."""

    cors: Sequence[CorsRule] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    website: Website | UnsetType | None = UNSET
    locks: bool | UnsetType = UNSET
    """True if files can be locked (S3's Object Lock)."""

    public_by_policy: bool | UnsetType = UNSET
    public_blocked: bool | UnsetType = UNSET
    lifecycle: dict[str, Any] | UnsetType = UNSET
    """All lifecycle rules, in AWS's JSON form."""

    policy: str | UnsetType | None = UNSET
    """The bucket policy as JSON text."""

    default_retention: _DefaultRetention | UnsetType | None = UNSET
    replication: Replication | UnsetType = UNSET
    default_n: int | UnsetType = UNSET
    """The cluster's replication factor."""

    public_access_block: PublicAccessBlock | UnsetType | None = UNSET
    tags: dict[str, str] | UnsetType = UNSET
    acl_grants: bool | UnsetType = UNSET
    """True if the bucket's ACL is not private."""

    ownership: str | UnsetType | None = UNSET
    """S3's Object Ownership."""

    warnings: list[ChangeWarning] | UnsetType = UNSET
    """Present only in the response to a change that has any."""


def describe_settings(name: str, properties: BucketProperties) -> Settings:
    access = rules_from_properties(name, properties)
    old_versions, expiry, other_rules = describe_rules(properties)
    return Settings(
        versioning=versioning_state(properties),
        old_versions=old_versions,
        expiry=expiry,
        other_rules=other_rules,
        cors=cors.decode_rules(properties.document(cors.CORS)),
        encryption=bool(properties.document(ENCRYPTION)),
        website=decode_site(properties.document(WEBSITE)),
        locks=supports_object_lock(properties),
        public_by_policy=access.is_public,
        public_blocked=access.block.restrict_public_buckets,
        lifecycle=rules_to_json(decode_rules(properties.document(LIFECYCLE))),
        policy=properties.document(POLICY) or None,
        default_retention=_describe_retention(properties),
        public_access_block=access.block if properties.document(BLOCK) else None,
        tags=decode_tags(properties.document(TAGS)),
        acl_grants=not access.acl.is_private,
        ownership=properties.document(OWNERSHIP) or None,
    )


def _describe_retention(properties: BucketProperties) -> _DefaultRetention | None:
    if (retention := default_retention(properties)) is None:
        return None
    if retention.unit == "Days":
        return _DefaultRetention(retention.mode, retention.count, None)
    return _DefaultRetention(retention.mode, None, retention.count)


def list_changes(old: BucketProperties | None, new: BucketProperties) -> list[SettingChange]:
    """Return each setting that differs. `old` is None for a new bucket."""
    old = old or BucketProperties()
    changes = []
    for name in list_differing(read_settings(old), read_settings(new)):
        try:
            old_values, new_values = (_describe_entry(name, state) for state in (old, new))
        except ValueError, msgspec.MsgspecError:  # A damaged entry must remain replaceable.
            old_values, new_values = ({name: state.document(name)} for state in (old, new))
        changes += [
            SettingChange(setting, value, new_values[setting])
            for setting, value in old_values.items()
            if value != new_values[setting]
        ]
    return changes


def _describe_entry(name: str, properties: BucketProperties) -> dict[str, Any]:
    """Return the settings that a property or a configuration entry stores."""
    if name in PROPERTY_DEFAULTS:
        value = getattr(properties, name)
        return {name: None if value == "" else value}
    text = properties.document(name)
    if name == LOCK:
        retention = msgspec.to_builtins(_describe_retention(properties))
        return {"locks": bool(text), "default_retention": retention}
    if name == VERSIONING:
        return {"versioning": versioning_state(properties)}
    if name == ENCRYPTION:
        return {"encryption": bool(text)}
    if name in SETTINGS and not SETTINGS[name].has_effect:
        return {}
    setting, decode = _DECODERS.get(name, (name, str))
    return {setting: decode(text) if text else None}


def _decode_mirrors(text: str) -> list[dict[str, Any]]:
    """Return the mirrors without the times that track their progress."""
    return [
        {field: value for field, value in mirror.items() if not field.endswith("_ms")}
        for mirror in _decode_json(text)
    ]


_decode_json = msgspec.json.decode
_DECODERS: Mapping[str, tuple[str, Callable[[str], Any]]] = {
    **{name: (name, _decode_json) for name in (ACL, POLICY, WEBSITE, cors.CORS)},
    BLOCK: ("public_access_block", _decode_json),
    LIFECYCLE: ("lifecycle", lambda text: rules_to_json(decode_rules(text))),
    NOTIFICATION: ("webhooks", lambda text: _decode_json(text)["rules"]),
    REPLICATION: ("mirrors", _decode_mirrors),
    TAGS: ("tags", decode_tags),
}
"""The name and the decoder of each structured entry. No entry of a bucket contains a secret."""
