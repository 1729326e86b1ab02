"""Computes the outcome of a change from what `/v1` reports, with the rules of the nodes."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import attrs
import msgspec

from dynamo.api.buckets import BucketChangeJson
from dynamo.api.settings import SettingsChange
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.acl import EVERYBODY, Acl, Grant, encode_acl
from dynamo.features.access.rules.bucket_rules import (
    ACL,
    OWNERSHIP,
    rules_from_properties,
)
from dynamo.features.bucket_settings.rules.request import encode_documents
from dynamo.features.bucket_settings.rules.validation import check_documents
from dynamo.features.bucket_settings.rules.values import describe_settings, list_changes
from dynamo.features.bucket_settings.rules.warnings import (
    ReplicationDefaults,
    list_contradictions,
    list_warnings,
)
from dynamo.features.lifecycle.aws_format import rules_from_json
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    LifecycleRule,
    encode_rules,
)
from dynamo.features.s3.errors import InvalidSetting, S3Error
from dynamo.features.versioning.rules.states import STATES
from dynamo.features.website.rules import (
    WEBSITE,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.bucket_limits import check_configuration_size
from dynamo.kernel.model.formats.versions import (
    VERSIONING,
)
from dynamo.kernel.model.merging.merged_settings import PROPERTY_DEFAULTS
from dynamo.rest.bucket_properties import apply_change, overlay_documents
from dynamo.text.setting_changes import ChangeWarning, SettingChange

Json = Mapping[str, Any]

_VERSIONING_TEXTS = {state: text for text, state in STATES.items()}
_PROPERTIES = [name for name in BucketChangeJson.__struct_fields__ if name in PROPERTY_DEFAULTS]
_LOSSY_FIELDS = ("versioning", "old_versions", "expiry", "lifecycle", "cors", "website")
"""The fields with which a request cannot reproduce every stored value."""

_REVERSIBLE_FIELDS = [f for f in SettingsChange.__struct_fields__ if f not in _LOSSY_FIELDS]


@attrs.frozen
class Preview:
    state: dict[str, Any]
    """The bucket's properties and settings after the change."""

    changes: list[SettingChange]
    warnings: list[ChangeWarning]
    contradictions: list[ChangeWarning]
    """The warnings that apply to the new state, even if they applied to the old one."""


def preview_change(
    name: str, current: Json | None, body: Json, default_n: int | None = None
) -> Preview:
    """Apply properties and then settings to a bucket, or to a new one if `current` is None.

    Raise `CallersFault` as a node would, except for reasons outside the bucket, such as an unknown
    principal. `default_n` is the cluster's replication factor, which `current` has too.
    """
    old = None if current is None else _read_state(name, current)
    properties = {field: value for field, value in body.items() if field in _PROPERTIES}
    settings = {field: value for field, value in body.items() if field not in _PROPERTIES}
    try:
        new = apply_change(msgspec.convert(properties, BucketChangeJson), old or BucketProperties())
        documents = encode_documents(msgspec.convert(settings, SettingsChange), new)
    except msgspec.ValidationError as error:
        raise InvalidSetting(f"{error}.") from None
    check_documents(name, new, documents)
    new = overlay_documents(new, documents)
    check_configuration_size(new)
    state = {
        **(current or {"name": name}),
        **{field: getattr(new, field) for field in _PROPERTIES},
        **msgspec.json.decode(msgspec.json.encode(describe_settings(name, new))),
    }
    state.pop("anonymous_access", None)  # It depends on the ACL, which `/v1` does not report.
    default_n = state.get("default_n", default_n)
    defaults = ReplicationDefaults(default_n) if default_n else ReplicationDefaults()
    warnings = list_warnings(name, old, new, defaults)
    return Preview(state, list_changes(old, new), warnings, list_contradictions(name, new))


def _read_state(name: str, current: Json) -> BucketProperties:
    properties = BucketProperties(**{f: current[f] for f in _PROPERTIES if f in current})
    settings = {field: current[field] for field in _REVERSIBLE_FIELDS if field in current}
    documents = encode_documents(msgspec.convert(settings, SettingsChange), properties)
    documents[VERSIONING] = _VERSIONING_TEXTS[current.get("versioning", "off")]
    documents[OWNERSHIP] = current.get("ownership") or ""
    for field in (cors.CORS, WEBSITE):
        documents[field] = (
            msgspec.json.encode(current[field]).decode() if current.get(field) else ""
        )
    if rules := list(_read_rules(current.get("lifecycle", {}))):
        documents[LIFECYCLE] = encode_rules(rules)
    access = rules_from_properties(name, overlay_documents(properties, documents))
    # `/v1` does not report an ACL's grants, so these stand for them.
    if current.get("public_by_policy") and not access.is_public:
        documents[ACL] = encode_acl(Acl("", (Grant(EVERYBODY, "READ"),)))
    elif current.get("acl_grants"):
        documents[ACL] = encode_acl(Acl("", ()))
    return overlay_documents(properties, documents)


def _read_rules(lifecycle: Json) -> Iterator[LifecycleRule]:
    for rule in lifecycle.get("Rules", ()):
        # A stored rule that fails today's validation must not prevent other changes.
        with suppress(S3Error):
            yield from rules_from_json({"Rules": [rule]})
