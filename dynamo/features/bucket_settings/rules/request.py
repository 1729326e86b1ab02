"""Turns the body of `PUT /v1/buckets/{bucket}/settings` into configuration entries."""

from typing import Any

import msgspec
from msgspec import UNSET

from dynamo.api.settings import NewDefaultRetention, NewRedirect, NewSite, SettingsChange, Website
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import BLOCK, POLICY
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.bucket_settings.rules.values import list_changes
from dynamo.features.lifecycle.aws_format import rules_from_json, rules_to_json
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    decode_rules,
    encode_rules,
)
from dynamo.features.lifecycle.settings import change_rules
from dynamo.features.object_lock.rules import (
    DefaultRetention,
    default_retention,
    encode_lock_config,
)
from dynamo.features.s3.errors import InvalidSetting, S3Error
from dynamo.features.tags.rules import BUCKET_TAGS_MAX, TAGS, decode_tags, encode_tags
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.website.rules import WEBSITE, decode_site, encode_site
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import (
    LOCK,
    VERSIONING,
    supports_object_lock,
)
from dynamo.rest.bucket_properties import overlay_documents


def _encode_site(site: NewSite, properties: BucketProperties) -> str:
    current_site = decode_site(properties.document(WEBSITE)) or Website()
    default = Website() if site.moved else Website("index.html", rules=current_site.rules)
    if any(rule.redirect == NewRedirect() for rule in site.rules or ()):
        raise InvalidSetting("A redirect rule needs a redirect that changes something.")
    index = default.index if site.index is UNSET else site.index
    rules = default.rules if site.rules is UNSET else tuple(site.rules)
    return encode_site(Website(index, site.error, rules, site.moved))


def _encode_default_retention(retention: NewDefaultRetention) -> str:
    if retention.days is not None and retention.years is None:
        return encode_lock_config(DefaultRetention(retention.mode, "Days", retention.days))
    if retention.years is not None and retention.days is None:
        return encode_lock_config(DefaultRetention(retention.mode, "Years", retention.years))
    raise InvalidSetting("A default retention has either days or years.")


def list_given_fields(change: SettingsChange) -> list[str]:
    values = msgspec.structs.asdict(change)
    return [name for name in values if name != "dry_run" and values[name] is not UNSET]


def encode_documents(change: SettingsChange, properties: BucketProperties) -> dict[str, str]:
    """Return the configuration entries to write, or raise `CallersFault`."""
    documents = _encode_retention(change, properties) | _encode_access(change)
    if change.encryption is not UNSET:
        documents[ENCRYPTION] = "AES256" if change.encryption else ""
    if change.website is not UNSET:
        documents[WEBSITE] = _encode_site(change.website, properties) if change.website else ""
    if change.tags is not UNSET and change.tags != decode_tags(properties.document(TAGS)):
        documents[TAGS] = encode_tags(change.tags.items(), BUCKET_TAGS_MAX)
    # Unchanged entries must keep their timestamps, which `latest_null` relies on. A policy is
    # checked whenever it is sent, as in S3.
    return {
        name: text
        for name, text in documents.items()
        if _is_change(properties, name, text) or (text and name == POLICY)
    }


def _encode_retention(change: SettingsChange, properties: BucketProperties) -> dict[str, str]:
    documents = {LOCK: _encode_lock(change, properties)}
    if change.versioning == "on":
        documents[VERSIONING] = "Enabled"
    elif change.versioning is not UNSET and versioning_of(properties):
        # Once enabled, versioning can only be suspended, because old versions remain.
        documents[VERSIONING] = "Suspended"
    if change.old_versions is not UNSET or change.expiry is not UNSET:
        if change.lifecycle is not UNSET:
            raise InvalidSetting("lifecycle has all rules. Omit expiry and old_versions.")
        documents |= change_rules(properties, change.old_versions, change.expiry)
    elif change.lifecycle is not UNSET:
        documents[LIFECYCLE] = _encode_lifecycle(change.lifecycle, properties.document(LIFECYCLE))
    return documents


def _encode_lock(change: SettingsChange, properties: BucketProperties) -> str:
    if change.default_retention:
        if change.locks is False:
            raise InvalidSetting("A default retention needs object lock. Omit locks.")
        return _encode_default_retention(change.default_retention)
    if not (supports_object_lock(properties) if change.locks is UNSET else change.locks):
        return ""
    keeps_default = change.default_retention is UNSET
    return encode_lock_config(default_retention(properties) if keeps_default else None)


def _encode_access(change: SettingsChange) -> dict[str, str]:
    documents = {}
    if change.policy == "":
        raise PolicyError("The policy is empty. To remove it, send null.")
    if change.policy is not UNSET:
        documents[POLICY] = change.policy or ""
    if (block := change.public_access_block) is not UNSET:
        documents[BLOCK] = msgspec.json.encode(block).decode() if block else ""
    if change.cors is not UNSET:
        documents[cors.CORS] = cors.encode_json_rules(change.cors) if change.cors else ""
    return documents


def _is_change(properties: BucketProperties, name: str, text: str) -> bool:
    """Return False for the stored value, even if it is encoded differently."""
    if text == properties.document(name):
        return False
    # A lock hides a suspension of versioning, which must remain correctable.
    return name == VERSIONING or bool(
        list_changes(properties, overlay_documents(properties, {name: text}))
    )


def _encode_lifecycle(document: dict[str, Any], stored_text: str) -> str:
    stored_rules = decode_rules(stored_text)
    if stored_rules and document == rules_to_json(stored_rules):
        return stored_text
    try:
        rules = rules_from_json(document)
    except S3Error as error:
        raise InvalidSetting(f"lifecycle: {error}") from None
    return encode_rules(rules) if rules else ""
