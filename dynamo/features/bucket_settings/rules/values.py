"""The values of bucket settings, as `/v1` and the audit log show them."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from dynamo.api.settings import DefaultRetentionJson, Settings
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import (
    ACL,
    BLOCK,
    OWNERSHIP,
    POLICY,
    rules_from_properties,
)
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.lifecycle.aws_format import rules_to_json
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    decode_rules,
)
from dynamo.features.lifecycle.settings import describe_rules
from dynamo.features.object_lock.rules import default_retention
from dynamo.features.tags.rules import TAGS, decode_tags
from dynamo.features.versioning.rules.states import versioning_state
from dynamo.features.website.rules import WEBSITE, decode_site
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
from dynamo.text.setting_changes import SettingChange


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


def _describe_retention(properties: BucketProperties) -> DefaultRetentionJson | None:
    if (retention := default_retention(properties)) is None:
        return None
    if retention.unit == "Days":
        return DefaultRetentionJson(retention.mode, retention.count, None)
    return DefaultRetentionJson(retention.mode, None, retention.count)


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
