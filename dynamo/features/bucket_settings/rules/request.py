"""Turns the body of `PUT /v1/buckets/{bucket}/settings` into configuration entries."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import (
    BLOCK,
    POLICY,
    PublicAccessBlock,
)
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.bucket_settings.rules.values import list_changes
from dynamo.features.lifecycle.aws_format import rules_from_json, rules_to_json
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    decode_rules,
    encode_rules,
)
from dynamo.features.lifecycle.settings import (
    NewExpiry,
    NewOldVersions,
    change_rules,
)
from dynamo.features.object_lock.rules import (
    DefaultRetention,
    Mode,
    default_retention,
    encode_lock_config,
)
from dynamo.features.s3.errors import InvalidSetting, S3Error
from dynamo.features.tags.rules import BUCKET_TAGS_MAX, TAGS, decode_tags, encode_tags
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.website.rules import (
    WEBSITE,
    Redirect,
    RedirectRule,
    Website,
    decode_site,
    encode_site,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import (
    LOCK,
    VERSIONING,
    supports_object_lock,
)
from dynamo.rest.bucket_properties import overlay_documents

_CORS_DESCRIPTION = 'a list like [{"origins": ["https://example.com"], "methods": ["GET"]}]'

_XmlText = Annotated[
    str,
    Meta(
        pattern=r"^[^\x00-\x08\x0b\x0c\x0e-\x1f]*$", description="text without control characters"
    ),
]


class NewCorsRule(cors.CorsRule, frozen=True, forbid_unknown_fields=True):
    """A CORS rule. Unknown fields are rejected."""


class _NewPublicAccessBlock(PublicAccessBlock, frozen=True, forbid_unknown_fields=True):
    """S3's public access block. Omitted fields are false."""


class _NewRedirect(Redirect, frozen=True, forbid_unknown_fields=True):
    """A redirect target. Omitted parts are taken from the request."""

    key: _XmlText | None = None
    prefix: _XmlText | None = None


class _NewRedirectRule(RedirectRule, frozen=True, forbid_unknown_fields=True):
    """Redirects keys that begin with `prefix`. If `error` is set, only on that HTTP status."""

    redirect: _NewRedirect
    prefix: _XmlText | None = None


class _NewSite(msgspec.Struct, forbid_unknown_fields=True):
    """A website: either its pages and redirect rules, or `moved`."""

    index: str | UnsetType = UNSET
    """The index document, served for paths that end in a slash. The default is `index.html`."""
    error: str = ""
    """The error document, served with 403 and 404 responses."""
    rules: list[_NewRedirectRule] | UnsetType = UNSET
    """If omitted, existing redirect rules are kept."""
    moved: _NewRedirect | None = None
    """The target to which all requests are redirected."""

    def encode(self, properties: BucketProperties) -> str:
        current_site = decode_site(properties.document(WEBSITE)) or Website()
        default = Website() if self.moved else Website("index.html", rules=current_site.rules)
        if any(rule.redirect == _NewRedirect() for rule in self.rules or ()):
            raise InvalidSetting("A redirect rule needs a redirect that changes something.")
        index = default.index if self.index is UNSET else self.index
        rules = default.rules if self.rules is UNSET else tuple(self.rules)
        return encode_site(Website(index, self.error, rules, self.moved))


class _NewDefaultRetention(msgspec.Struct, forbid_unknown_fields=True):
    """The lock that a new file gets unless its upload specifies one. Give `days` or `years`."""

    mode: Mode
    days: int | None = None
    years: int | None = None

    def encode(self) -> str:
        if self.days is not None and self.years is None:
            return encode_lock_config(DefaultRetention(self.mode, "Days", self.days))
        if self.years is not None and self.days is None:
            return encode_lock_config(DefaultRetention(self.mode, "Years", self.years))
        raise InvalidSetting("A default retention has either days or years.")


class SettingsChange(msgspec.Struct, forbid_unknown_fields=True):
    """The bucket settings to change. Omitted settings are unchanged."""

    versioning: Literal["on", "paused", "off"] | UnsetType = UNSET
    old_versions: NewOldVersions | UnsetType | None = UNSET
    expiry: NewExpiry | UnsetType = UNSET
    cors: Annotated[list[NewCorsRule], Meta(description=_CORS_DESCRIPTION)] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    website: _NewSite | UnsetType | None = UNSET
    lifecycle: dict[str, Any] | UnsetType = UNSET
    """All lifecycle rules, in AWS's JSON form. It excludes `expiry` and `old_versions`."""

    policy: str | UnsetType | None = UNSET
    """The bucket policy as JSON text. Null removes it."""

    locks: bool | UnsetType = UNSET
    """True to enable object lock, which needs versioning and cannot be disabled."""

    default_retention: _NewDefaultRetention | UnsetType | None = UNSET
    """A value also enables object lock. Null removes only the default."""

    public_access_block: _NewPublicAccessBlock | UnsetType | None = UNSET
    tags: dict[str, str] | UnsetType = UNSET
    dry_run: bool = False
    """True to get the response or the refusal, but change nothing."""

    def list_given_fields(self) -> list[str]:
        values = msgspec.structs.asdict(self)
        return [name for name in values if name != "dry_run" and values[name] is not UNSET]

    def documents(self, properties: BucketProperties) -> dict[str, str]:
        """Return the configuration entries to write, or raise `CallersFault`."""
        documents = self._encode_retention(properties) | self._encode_access()
        if self.encryption is not UNSET:
            documents[ENCRYPTION] = "AES256" if self.encryption else ""
        if self.website is not UNSET:
            documents[WEBSITE] = self.website.encode(properties) if self.website else ""
        if self.tags is not UNSET and self.tags != decode_tags(properties.document(TAGS)):
            documents[TAGS] = encode_tags(self.tags.items(), BUCKET_TAGS_MAX)
        # Unchanged entries must keep their timestamps, which `latest_null` relies on. A policy is
        # checked whenever it is sent, as in S3.
        return {
            name: text
            for name, text in documents.items()
            if _is_change(properties, name, text) or (text and name == POLICY)
        }

    def _encode_retention(self, properties: BucketProperties) -> dict[str, str]:
        documents = {LOCK: self._encode_lock(properties)}
        if self.versioning == "on":
            documents[VERSIONING] = "Enabled"
        elif self.versioning is not UNSET and versioning_of(properties):
            # Once enabled, versioning can only be suspended, because old versions remain.
            documents[VERSIONING] = "Suspended"
        if self.old_versions is not UNSET or self.expiry is not UNSET:
            if self.lifecycle is not UNSET:
                raise InvalidSetting("lifecycle has all rules. Omit expiry and old_versions.")
            documents |= change_rules(properties, self.old_versions, self.expiry)
        elif self.lifecycle is not UNSET:
            documents[LIFECYCLE] = _encode_lifecycle(self.lifecycle, properties.document(LIFECYCLE))
        return documents

    def _encode_lock(self, properties: BucketProperties) -> str:
        if self.default_retention:
            if self.locks is False:
                raise InvalidSetting("A default retention needs object lock. Omit locks.")
            return self.default_retention.encode()
        if not (supports_object_lock(properties) if self.locks is UNSET else self.locks):
            return ""
        keeps_default = self.default_retention is UNSET
        return encode_lock_config(default_retention(properties) if keeps_default else None)

    def _encode_access(self) -> dict[str, str]:
        documents = {}
        if self.policy == "":
            raise PolicyError("The policy is empty. To remove it, send null.")
        if self.policy is not UNSET:
            documents[POLICY] = self.policy or ""
        if (block := self.public_access_block) is not UNSET:
            documents[BLOCK] = msgspec.json.encode(block).decode() if block else ""
        if self.cors is not UNSET:
            documents[cors.CORS] = cors.encode_json_rules(self.cors) if self.cors else ""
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
