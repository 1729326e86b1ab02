"""The settings of a bucket that S3 clients set too: versioning, expiry, CORS and encryption.

Each setting needs the right that S3 asks for it. Lifecycle rules that `expiry` and `old_versions`
cannot express are shown as `other_rules`, and stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import count
from typing import Annotated, Any, Literal

import attrs
import msgspec
from msgspec import UNSET, Meta, UnsetType

from dynamo.errors import BadRequest, Replaced, SettingsFull
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.cors import CorsRule
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    Filter,
    LifecycleRule,
    decode_rules,
    encode_rules,
)
from dynamo.features.versioning.api import Versioning, bucket_name, versioning_word
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.http.errors import Answer, json_answer
from dynamo.http.openapi.operation import describe
from dynamo.http.request import Request
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, Bucket, BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.versions import VERSIONING, can_lock
from dynamo.kernel.model.names import KEY_BYTES_MAX
from dynamo.rest.client_rights import rights_of
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, RETRY, read_attempt, read_query
from dynamo.text.values import DAYS

RULES_MAX = 1000
XML_TEXT = re.compile(r"[^\x00-\x08\x0b\x0c\x0e-\x1f]*")

_ACTIONS = {
    "versioning": "BucketVersioning",
    "old_versions": "LifecycleConfiguration",
    "expiry": "LifecycleConfiguration",
    "cors": "BucketCORS",
    "encryption": "EncryptionConfiguration",
}
"""The name that each setting has in bucket policies, behind `Get` or `Put`."""

_Days = Annotated[int, Meta(ge=1, le=2**31 - 1), DAYS]


class _OldVersions(msgspec.Struct, forbid_unknown_fields=True):
    days: _Days
    """Days for which a version stays after it was replaced or deleted."""

    kept: Annotated[int, Meta(ge=1, le=100)] | None = None
    """Old versions of each file that stay however old they are."""


class _Expiry(msgspec.Struct, forbid_unknown_fields=True):
    days: _Days
    prefix: Annotated[str, Meta(max_length=KEY_BYTES_MAX)] = ""


class _NewCorsRule(cors.CorsRule, frozen=True, forbid_unknown_fields=True):
    """A rule in which a misspelt field is refused."""


_OLD = 'a rule like {"days": 30}, with days from 1 on and perhaps "kept" from 1 to 100'
_EXPIRY = 'a list like [{"prefix": "logs/", "days": 30}], with days from 1 on'
_CORS = 'a list like [{"origins": ["https://example.com"], "methods": ["GET"]}]'


class _SettingsChange(msgspec.Struct, forbid_unknown_fields=True):
    """Settings of a bucket. Those that are left out stay as they are."""

    versioning: Literal["on", "paused", "off"] | UnsetType = UNSET
    old_versions: Annotated[_OldVersions, Meta(description=_OLD)] | UnsetType | None = UNSET
    expiry: Annotated[list[_Expiry], Meta(description=_EXPIRY)] | UnsetType = UNSET
    cors: Annotated[list[_NewCorsRule], Meta(description=_CORS)] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET

    def documents(self, properties: BucketProperties) -> dict[str, str]:
        """Return the new texts of a bucket's documents. Raise `BadRequest` if it is not allowed."""
        texts = {}
        if self.versioning is not UNSET:
            texts[VERSIONING] = _versioning_text(self.versioning, properties)
        if self.old_versions is not UNSET or self.expiry is not UNSET:
            rules = self._change_rules(decode_rules(properties.document(LIFECYCLE)))
            texts[LIFECYCLE] = encode_rules(rules) if rules else ""
        if self.cors is not UNSET:
            _check_cors(self.cors)
            texts[cors.CORS] = cors.encode_rules(self.cors) if self.cors else ""
        if self.encryption is not UNSET:
            texts[ENCRYPTION] = "AES256" if self.encryption else ""
        # A document that stays keeps its stamp, which `latest_null` uses.
        return {name: text for name, text in texts.items() if text != properties.document(name)}

    def _change_rules(self, present: Sequence[LifecycleRule]) -> list[LifecycleRule]:
        rules = list(present)
        if self.old_versions is not UNSET:
            before = _rule_of_old_versions(rules)
            rules = [rule for rule in rules if rule is not before]
            if self.old_versions is not None:
                days, kept = self.old_versions.days, self.old_versions.kept
                base = before or _new_rule("old-versions", rules, "", removes_markers=True)
                rules.append(
                    msgspec.structs.replace(base, noncurrent_days=days, noncurrent_kept=kept)
                )
        if self.expiry is not UNSET:
            if len(self.expiry) > RULES_MAX:
                raise _bad(f"A bucket has at most {RULES_MAX} rules.")
            if not XML_TEXT.fullmatch("".join(each.prefix for each in self.expiry)):
                raise _bad("A prefix has a control character, which S3 clients could not read.")
            rules = [r for r in rules if not _is_expiry(r) or _expiry_of(r) in self.expiry]
            known = [_expiry_of(rule) for rule in rules if _is_expiry(rule)]
            for each in (each for each in self.expiry if each not in known):
                rules.append(_new_rule("expiry", rules, each.prefix, days=each.days))
        if len(rules) > RULES_MAX:
            raise _bad(f"A bucket has at most {RULES_MAX} rules.")
        return rules


class _ExpiryRule(msgspec.Struct):
    days: int
    prefix: str


class _KeptVersions(msgspec.Struct):
    days: int | None
    kept: int | None


class _Settings(msgspec.Struct):
    """The settings of a bucket. The answer to a change has only those that the change names."""

    versioning: Versioning | UnsetType = UNSET
    old_versions: _KeptVersions | UnsetType | None = UNSET
    """How long old versions stay, None for ever."""

    expiry: list[_ExpiryRule] | UnsetType = UNSET
    other_rules: list[str] | UnsetType = UNSET
    """The ids of lifecycle rules that `expiry` and `old_versions` cannot express."""

    cors: Sequence[CorsRule] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    locks: bool | UnsetType = UNSET
    """True if files can be locked (S3's Object Lock)."""

    public_by_policy: bool | UnsetType = UNSET
    public_blocked: bool | UnsetType = UNSET


@attrs.define(eq=False)
class SettingsApi:
    """The route `/v1/buckets/{bucket}/settings`."""

    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/settings", methods=["GET"])
    @describe("Buckets", needs="GetLifecycleConfiguration", answers={200: _Settings})
    async def get_settings(self, request: Request, bucket: str) -> Answer:
        """Get the settings of a bucket: versioning, expiry, CORS and encryption."""
        read_query(request, NO_PARAMETERS)
        found = await self.coordinator.find_bucket(bucket_name(bucket))
        for name, action in _ACTIONS.items():
            if name != "versioning":  # Whoever may see the other settings may see this one.
                rights_of(request).require(f"Get{action}", found.name)
        return json_answer(_settings_json(found))

    @app.route("/v1/buckets/<bucket>/settings", methods=["PUT"])
    @describe(
        "Buckets",
        needs="any key",
        headers=RETRY,
        body=_SettingsChange,
        answers={200: _Settings},
        errors=(Replaced, SettingsFull),
    )
    async def change_settings(self, request: Request, bucket: str) -> Answer:
        """Change the settings that the body names, all of them or none."""
        name = bucket_name(bucket)
        changes = await read_json(request, _SettingsChange, DOCUMENTS_BYTES_MAX)
        await self.coordinator.find_bucket(name)
        named = [setting for setting in _ACTIONS if getattr(changes, setting) is not UNSET]
        for setting in named or _ACTIONS:
            rights_of(request).require(f"Put{_ACTIONS[setting]}", name)
        changed = await self.coordinator.change_documents(
            name,
            changes.documents,
            attempt=read_attempt(request),
            client_left=request.has_client_left,
        )
        settings = _settings_json(changed)
        return json_answer(_Settings(**{each: getattr(settings, each) for each in named}))


def _settings_json(bucket: Bucket) -> _Settings:
    properties, access = bucket.properties, rules_of(bucket)
    rules = decode_rules(properties.document(LIFECYCLE))
    old = _rule_of_old_versions(rules)
    expiry = (_expiry_of(rule) for rule in rules if _is_expiry(rule))
    return _Settings(
        versioning=versioning_word(properties),
        old_versions=None
        if old is None
        else _KeptVersions(old.noncurrent_days, old.noncurrent_kept),
        expiry=[_ExpiryRule(each.days, each.prefix) for each in expiry],
        other_rules=[rule.id for rule in rules if rule is not old and not _is_expiry(rule)],
        cors=cors.decode_rules(properties.document(cors.CORS)),
        encryption=bool(properties.document(ENCRYPTION)),
        locks=can_lock(properties),
        public_by_policy=access.is_public,
        public_blocked=access.block.restrict_public_buckets,
    )


def _versioning_text(wanted: str, properties: BucketProperties) -> str:
    if wanted == "on":
        if properties.conflicts != "latest":
            raise _bad(
                "The bucket keeps concurrent versions as siblings, so it cannot keep old ones. Set "
                "its rule first: `dynamo bucket set BUCKET --conflicts latest`. Of a file that has "
                "siblings now, only the newest stays."
            )
        return "Enabled"
    if can_lock(properties):
        raise _bad("Files in this bucket can be locked, so its versioning stays on.")
    # Old versions stay, so versioning that was on once is only paused.
    return "Suspended" if versioning_of(properties) else ""


def _new_rule(name: str, rules: Sequence[LifecycleRule], prefix: str, **does: Any) -> LifecycleRule:
    """Return a rule with an id that none of `rules` has."""
    taken = {rule.id for rule in rules}
    free = next(f"{name}-{number}" for number in count(1) if f"{name}-{number}" not in taken)
    return LifecycleRule(free, True, Filter(prefix=prefix), **does)


def _only_does(rule: LifecycleRule, *fields: str) -> bool:
    """Return True if a rule is enabled, chooses files by a prefix, and has no other fields set."""
    chosen = Filter(prefix=rule.filter.prefix, form=rule.filter.form)
    return rule == LifecycleRule(rule.id, True, chosen, **{f: getattr(rule, f) for f in fields})


def _is_expiry(rule: LifecycleRule) -> bool:
    return rule.days is not None and _only_does(rule, "days")


def _expiry_of(rule: LifecycleRule) -> _Expiry:
    return _Expiry(rule.days or 0, rule.filter.prefix or "")


def _rule_of_old_versions(rules: Sequence[LifecycleRule]) -> LifecycleRule | None:
    """Return the first rule that only removes old versions, and does so for all files."""
    fields = ("noncurrent_days", "noncurrent_kept", "removes_markers")
    found = (r for r in rules if r.noncurrent_days and not r.filter.prefix)
    return next((rule for rule in found if _only_does(rule, *fields)), None)


def _check_cors(rules: Sequence[cors.CorsRule]) -> None:
    if len(rules) > cors.RULES_MAX:
        raise _bad(f"A bucket has at most {cors.RULES_MAX} CORS rules.")
    for rule in rules:
        if not rule.origins or not rule.methods or not set(rule.methods) <= set(cors.METHODS):
            raise _bad(f"A CORS rule needs origins, and methods out of {', '.join(cors.METHODS)}.")
        texts = (*rule.origins, *rule.headers, *rule.exposed, rule.id)
        if not all(text.isprintable() and len(text) <= 255 for text in texts):
            raise _bad("A text in a CORS rule has at most 255 characters, and all are printable.")
        patterns = (*rule.origins, *rule.headers)
        if any(each.count("*") > 1 for each in patterns) or "*" in "".join(rule.exposed):
            raise _bad("An origin or a header has at most one *, and an exposed header has none.")
        if not 0 <= (rule.max_age_s or 0) < 10**9:
            raise _bad("max_age_s must be a number of seconds from 0 to 999999999.")


def _bad(detail: str) -> BadRequest:
    return BadRequest("bad_settings", detail)
