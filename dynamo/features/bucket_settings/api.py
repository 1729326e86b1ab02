"""`/v1/buckets/{bucket}/settings`: versioning, expiry, CORS, encryption and website.

Each setting requires the same permission as its S3 operation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import attrs
import msgspec
from msgspec import UNSET, Meta, UnsetType

from dynamo.errors import BadRequest, ResultReplaced, SettingsFull
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.cors import CorsRule
from dynamo.features.lifecycle.settings import (
    ExpiryRule,
    KeptVersions,
    NewExpiry,
    NewOldVersions,
    change_rules,
    describe_rules,
)
from dynamo.features.versioning.api import Versioning, decode_bucket_name, versioning_state
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.website.rules import (
    WEBSITE,
    Website,
    decode_site,
    encode_site,
    validate_page_names,
)
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, Bucket, BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import VERSIONING, supports_object_lock
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    read_idempotent_attempt,
    read_query,
)
from dynamo.rest.permissions import permissions_of

_ACTIONS = {
    "versioning": "BucketVersioning",
    "old_versions": "LifecycleConfiguration",
    "expiry": "LifecycleConfiguration",
    "cors": "BucketCORS",
    "encryption": "EncryptionConfiguration",
    "website": "BucketWebsite",
}
"""Each setting's S3 action, without the `Get` or `Put` prefix."""


class _NewCorsRule(cors.CorsRule, frozen=True, forbid_unknown_fields=True):
    """A CORS rule. Unknown fields are rejected."""


_CORS_DESCRIPTION = 'a list like [{"origins": ["https://example.com"], "methods": ["GET"]}]'


class _NewSite(msgspec.Struct, forbid_unknown_fields=True):
    """The index and error documents of a website. Existing redirect rules are kept."""

    index: str = "index.html"
    """The index document, served for paths that end in a slash."""
    error: str = ""
    """The error document, served with 403 and 404 responses."""


class _SettingsChange(msgspec.Struct, forbid_unknown_fields=True):
    """The bucket settings to change. Omitted settings are unchanged."""

    versioning: Literal["on", "paused", "off"] | UnsetType = UNSET
    old_versions: NewOldVersions | UnsetType | None = UNSET
    expiry: NewExpiry | UnsetType = UNSET
    cors: Annotated[list[_NewCorsRule], Meta(description=_CORS_DESCRIPTION)] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    website: _NewSite | UnsetType | None = UNSET

    def documents(self, properties: BucketProperties) -> dict[str, str]:
        """Return the changed configuration entries by name, or raise `BadRequest`."""
        documents = {}
        if self.versioning is not UNSET:
            documents[VERSIONING] = _encode_versioning(self.versioning, properties)
        if self.old_versions is not UNSET or self.expiry is not UNSET:
            documents |= change_rules(properties, self.old_versions, self.expiry)
        if self.cors is not UNSET:
            documents[cors.CORS] = _encode_cors(self.cors) if self.cors else ""
        if self.encryption is not UNSET:
            documents[ENCRYPTION] = "AES256" if self.encryption else ""
        if self.website is not UNSET:
            documents[WEBSITE] = _encode_website(self.website, properties) if self.website else ""
        # Unchanged entries must keep their timestamps, which `latest_null` relies on.
        return {name: text for name, text in documents.items() if text != properties.document(name)}


class _Settings(msgspec.Struct):
    """The settings of a bucket. The response to a PUT contains only the settings that were sent."""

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


@attrs.define(eq=False)
class SettingsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/settings", methods=["GET"])
    @describe("Buckets", needs="GetLifecycleConfiguration", responses={200: _Settings})
    async def get_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Get a bucket's versioning, expiry, CORS, encryption and website settings."""
        read_query(request, NO_PARAMETERS)
        bucket_state = await self.coordinator.find_bucket(decode_bucket_name(bucket))
        for name, action in _ACTIONS.items():
            if name in ("versioning", "website"):  # These two need no extra permission.
                permissions_of(request).enforce_explicit_deny(f"Get{action}", bucket_state.name)
            else:
                permissions_of(request).require(f"Get{action}", bucket_state.name)
        return json_response(_settings_json(bucket_state))

    @app.route("/v1/buckets/<bucket>/settings", methods=["PUT"])
    @describe(
        "Buckets",
        needs="any key",
        headers=IDEMPOTENCY_HEADER,
        body=_SettingsChange,
        responses={200: _Settings},
        errors=(ResultReplaced, SettingsFull),
    )
    async def change_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Change the given bucket settings atomically."""
        name = decode_bucket_name(bucket)
        changes = await read_json(request, _SettingsChange, DOCUMENTS_BYTES_MAX)
        await self.coordinator.find_bucket(name)
        sent_settings = [setting for setting in _ACTIONS if getattr(changes, setting) is not UNSET]
        for setting in sent_settings or _ACTIONS:
            permissions_of(request).require(f"Put{_ACTIONS[setting]}", name)
        updated_bucket = await self.coordinator.change_documents(
            name,
            changes.documents,
            attempt=read_idempotent_attempt(request),
            client_left=request.check_client_left,
        )
        settings = _settings_json(updated_bucket)
        return json_response(
            _Settings(**{field: getattr(settings, field) for field in sent_settings})
        )


def _settings_json(bucket: Bucket) -> _Settings:
    properties = bucket.properties
    access = rules_of(bucket)
    old_versions, expiry, other_rules = describe_rules(properties)
    return _Settings(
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
    )


def _encode_versioning(mode: str, properties: BucketProperties) -> str:
    if mode == "on":
        if properties.conflicts != "latest":
            raise _bad_settings(
                "Versioning requires last-write-wins, but this bucket keeps siblings. First run "
                "`dynamo bucket set BUCKET --conflicts latest`. Files that have siblings then "
                "keep only the newest one."
            )
        return "Enabled"
    if supports_object_lock(properties):
        raise _bad_settings("Versioning cannot be suspended, because the bucket has object lock.")
    # Once enabled, versioning can only be suspended, because old versions remain.
    return "Suspended" if versioning_of(properties) else ""


def _encode_website(pages: _NewSite, properties: BucketProperties) -> str:
    validate_page_names(pages.index, pages.error)
    current_site = decode_site(properties.document(WEBSITE)) or Website()
    return encode_site(Website(pages.index, pages.error, current_site.rules))


def _encode_cors(rules: Sequence[CorsRule]) -> str:
    cors.check_rules(rules)
    # Unlike XML, JSON can carry control characters, which S3 clients could not read back.
    texts = (text for r in rules for text in (*r.origins, *r.headers, *r.exposed, r.id))
    if not all(text.isprintable() and len(text) <= cors.ID_CHARS_MAX for text in texts):
        raise _bad_settings(
            f"CORS values must have at most {cors.ID_CHARS_MAX} printable characters."
        )
    return cors.encode_rules(rules)


def _bad_settings(detail: str) -> BadRequest:
    return BadRequest("bad_settings", detail)
