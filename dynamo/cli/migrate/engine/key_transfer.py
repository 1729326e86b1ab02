"""Adds MinIO's users and service accounts. It never changes a key that the cluster has."""

import secrets
from collections.abc import Collection, Iterable, Mapping
from shlex import quote
from typing import Literal

import attrs
from msgspec.structs import replace

from dynamo.cli.keys.key_import import describe_policies, import_key
from dynamo.cli.keys.key_lookup import fetch_keys
from dynamo.cli.keys.minio_export import (
    INVALID_EXPORT_ERRORS,
    ROOT_KEY_NAME,
    ExportedKey,
    Json,
    explain_unknown_expiry,
    list_external_users,
    list_keys,
    make_root_key,
)
from dynamo.cli.migrate.engine.report import Report
from dynamo.cli.migrate.engine.store import SourceStore
from dynamo.cli.migrate.engine.target import TargetClient
from dynamo.features.access.rules.minio_rules import REFUSED_POLICY
from dynamo.features.migration.rules import routes
from dynamo.features.migration.rules.policies import list_reached_buckets
from dynamo.features.migration.rules.protocol import KeyComparison, KeyToCompare, digest_secret
from dynamo.text.phrases import format_names, iso_to_epoch_seconds

Consent = Literal["", "root", "wide"]

CONSENT_OPTIONS: dict[Consent, str] = {"root": "--add-root-key", "wide": "--add-wide-keys"}

_REVOKED = "It was revoked here."


@attrs.define(eq=False)
class PlannedKey:
    key: ExportedKey
    outcome: Literal["new", "same", "differs", "skipped", "added", "failed"]
    reason: str = ""
    consent: Consent = ""
    """The consent without which a new key is not added."""

    may_outlast_source: bool = False
    """True if the key has no expiry here, and may have one in MinIO."""

    def describe(self) -> tuple[str, str, str]:
        """Return the key's row in the preview."""
        option = f" Needs {CONSENT_OPTIONS[self.consent]}." if self.consent else ""
        state = f"{self.outcome}. {self.reason}{option}" if self.reason else self.outcome
        return self.key.id, describe_policies(self.key), state


@attrs.frozen(repr=False)
class KeyTransfer:
    store: SourceStore
    target: TargetClient
    report: Report

    def plan(self, migrated_names: Collection[str]) -> list[PlannedKey]:
        """Compare the keys of both stores. `migrated_names` are this run's new buckets."""
        store = self.store
        if store.export is None:
            if store.identity.is_minio:
                self.report.add_loss(
                    "The users and service accounts stay behind, because the key may not read "
                    "them. Use MinIO's root key."
                )
            return []
        if external_users := list_external_users(store.export):
            self.report.warn(
                f"LDAP and OpenID identities are not supported: {format_names(external_users)}."
            )
        other_names = [
            bucket.name
            for bucket in self.target.list_buckets().values()
            if bucket.exists
            and bucket.name not in migrated_names
            and (bucket.is_recreated or not bucket.has_source(store.identity))
        ]
        keys = {
            key.id: self._plan_key(key, is_root, other_names)
            for key, is_root in self._list_keys(store.export)
        }
        for planned in keys.values():
            if planned.outcome == "new" and planned.key.user in store.export["users"]:
                _follow_user(planned, keys[planned.key.user])
            if planned.outcome == "new" and REFUSED_POLICY in planned.key.policies:
                self.report.add_loss(f"{planned.key.id}: {' '.join(planned.key.problems)}")
        self._name_unknown_expiries(keys.values())
        self._warn_of_deleted_keys({*keys, *store.export["users"], *store.export["svcaccts"]})
        return list(keys.values())

    def _name_unknown_expiries(self, keys: Iterable[PlannedKey]) -> None:
        if ids := [k.key.id for k in keys if k.may_outlast_source and k.outcome != "skipped"]:
            self.report.add_loss(
                f"These service accounts would never expire here: {', '.join(ids)}. "
                f"{explain_unknown_expiry()} Finish with --accept-loss, and then set the dates."
            )

    def _warn_of_deleted_keys(self, source_ids: Collection[str]) -> None:
        """Name the imported keys that MinIO lacks. They may come from another MinIO."""
        for key in fetch_keys(self.target.node):
            is_root = key.name == ROOT_KEY_NAME
            if key.imported and not (key.disabled or is_root or key.id in source_ids):
                self.report.warn(
                    f"{key.id}: This imported key keeps its access here, but MinIO does not "
                    f"have it. If it was deleted there, run `dynamo key rm {quote(key.id)}`."
                )

    def _list_keys(self, export: Mapping[str, Json]) -> list[tuple[ExportedKey, bool]]:
        """Return each key, and whether it is root's."""
        own_key = self.store.client.key
        try:
            keys = list(list_keys(export, [own_key.id] if self.store.is_root else []))
        except INVALID_EXPORT_ERRORS as error:
            keys = []
            self.report.add_loss(
                "The users and service accounts stay behind, because MinIO's export has an unknown "
                f"format ({error!r}). Create them with `dynamo key make --id ID --secret -`."
            )
        if self.store.is_root:
            return [(make_root_key(own_key.id, own_key.secret), True), *((k, False) for k in keys)]
        self.report.warn("Root's keys are copied only if the command has MinIO's root key.")
        if ids := [k.id for k in keys if k.user not in export["users"] and not k.disabled]:
            self.report.add_loss(
                f"These service accounts stay behind, because their user is unknown: "
                f"{format_names(ids)}. Use MinIO's root key."
            )
        return [(key, False) for key in keys if key.user in export["users"]]

    def _plan_key(self, key: ExportedKey, is_root: bool, other_names: list[str]) -> PlannedKey:
        expires_s = iso_to_epoch_seconds(key.expires)
        salt = secrets.token_bytes(16)
        request = KeyToCompare(
            key.id,
            salt,
            digest_secret(key.secret or "", salt),
            None if is_root else key.policies,
            key.session_policy,
            bool(key.disabled),
            None if expires_s is None else int(expires_s),
        )
        found = self.target.migrations.send(routes.compare_migrated_key(request))
        if found.is_outdated:
            has_other_secret = "secret" in found.differences
            self.report.add_loss(_describe_outdated_key(key, has_other_secret=has_other_secret))
        differences = set(found.differences)
        if key.is_expiry_unknown:
            found = replace(found, differences=[n for n in found.differences if n != "expiry"])
        planned = _choose_outcome(key, found, is_root, other_names)
        planned.may_outlast_source = key.is_expiry_unknown and not (
            key.disabled or differences & {"expiry", "secret", "status"}
        )
        if key.doubt and found.status == "missing":
            self.report.add_loss(f"{key.id}: Not added, because {key.disabled}. {key.doubt}")
        return planned

    def check_unchanged(self, planned_keys: list[PlannedKey]) -> None:
        """Report the keys that have changed in MinIO since the plan, and do not add those."""
        if self.store.export is None:
            return
        new_keys = {key.id: key for key, _ in self._list_keys(self.store.reread_export())}
        changed_ids = new_keys.keys() - {planned.key.id for planned in planned_keys}
        for planned in planned_keys:
            if new_keys.get(planned.key.id) != planned.key:
                changed_ids.add(planned.key.id)
                planned.outcome, planned.reason, planned.consent = "skipped", "It has changed.", ""
        if changed_ids:
            self.report.add_loss(
                f"These keys changed in MinIO during the finish: {format_names(changed_ids)}. "
                "Repeat the finish to add them as they are now."
            )

    def add(self, planned_keys: list[PlannedKey], consents: Collection[Consent]) -> None:
        for planned in planned_keys:
            key_id = planned.key.id
            if planned.outcome == "differs":
                self.report.warn(f"{key_id}: {planned.reason}")
            if planned.outcome != "new":
                continue
            if planned.consent and planned.consent not in consents:
                planned.outcome = "skipped"
                self.report.warn(
                    f"{key_id}: Not added. {planned.reason} To add it, repeat the finish with "
                    f"{CONSENT_OPTIONS[planned.consent]}."
                )
                continue
            result = import_key(self.target.node, planned.key, None)
            planned.outcome = "added" if result.outcome == "created" else "failed"
            planned.consent = ""
            notes = (n for n in (*result.problems, *result.warnings) if n not in planned.reason)
            planned.reason = " ".join((planned.reason, *notes)).strip()
            if planned.outcome == "failed":
                self.report.add_loss(f"{key_id}: Not added. {planned.reason}")
            elif planned.reason:
                self.report.warn(f"{key_id}: {planned.reason}")


def _choose_outcome(
    key: ExportedKey, found: KeyComparison, is_root: bool, other_names: list[str]
) -> PlannedKey:
    if found.differences:
        names = format_names(found.differences)
        return PlannedKey(key, "differs", f"The key here has another {names}, and is kept.")
    if found.status == "exists":
        return PlannedKey(key, "same")
    if found.status == "revoked":
        return PlannedKey(key, "skipped", _REVOKED)
    if key.disabled:
        return PlannedKey(key, "skipped", "It may be in use." if key.doubt else "It is not in use.")
    if is_root:
        return PlannedKey(key, "new", "It is MinIO's root key, and opens all buckets.", "root")
    if names := format_names(
        list_reached_buckets(key.policies.values(), key.session_policy, other_names)
    ):
        return PlannedKey(key, "new", f"It would also reach {names}.", "wide")
    return PlannedKey(key, "new", " ".join(key.problems))


def _describe_outdated_key(key: ExportedKey, *, has_other_secret: bool) -> str:
    """State the difference. Only the operator knows which side is right."""
    key_id = quote(key.id)
    sentences = [f"{key.id}: It keeps its access here."]
    if key.disabled:
        state = "may no longer work" if key.doubt else "no longer works"
        sentences.append(
            f"It {state} in MinIO. If its application should lose access, run "
            f"`dynamo key rm {key_id}`."
        )
    if has_other_secret:
        sentences.append(
            "Its secret here is not MinIO's. If the one here is the outdated one, replace it with "
            f"`dynamo key rotate {key_id} --secret -`."
        )
    sentences.append("To keep the key as it is, as for another MinIO's user, add --accept-loss.")
    return " ".join(sentences)


def _follow_user(account: PlannedKey, user: PlannedKey) -> None:
    """Keep a new service account from undoing what was done to its user here."""
    if user.reason == _REVOKED:
        account.outcome = "skipped"
        account.reason = f"Its user {user.key.id} was revoked here."
        account.consent = ""
    elif user.outcome == "differs":
        note = f"Its user {user.key.id} differs here, but it gets MinIO's permissions."
        account.reason = f"{account.reason} {note}".strip()
