"""What the cluster records about the source of a bucket, and which source may continue."""

import json
from collections.abc import Mapping
from hashlib import blake2b
from typing import Annotated

import msgspec

from dynamo.api.model import SettingValue
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.migration import MIGRATION_RUN, MIGRATION_STATE
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merging.merged_settings import read_settings

_Text = Annotated[str, msgspec.Meta(max_length=1024)]

ABANDON_ADVICE = "`dynamo migrate --abandon BUCKET` ends a migration without its source."


class SourceIdentity(msgspec.Struct, frozen=True):
    """A store, as one access key sees it."""

    url: _Text
    is_minio: bool = False
    deployment_id: _Text = ""
    """MinIO's id of itself, if the key may read it. It survives a change of address."""

    limited_key_id: _Text = ""
    """The key's id, unless that is MinIO's root key or the store is no MinIO."""

    def is_same_store(self, other: SourceIdentity) -> bool:
        if self.deployment_id and other.deployment_id:
            return self.deployment_id == other.deployment_id
        return (self.url, self.is_minio) == (other.url, other.is_minio)


class MigrationState(msgspec.Struct, frozen=True):
    """The value of `MIGRATION_STATE`."""

    source: SourceIdentity
    created_ms: int
    """When the bucket was created in the source, or 0 if that is unknown."""

    copied: dict[str, str] = {}
    """A digest of each setting that the migration has written, by name."""

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()


class FinishedMigration(msgspec.Struct, frozen=True):
    """The content of an entry under `MIGRATED_PREFIX`."""

    source: SourceIdentity
    created_ms: int
    """When the bucket was created here. It tells a later bucket of the same name apart."""


def state_of(properties: BucketProperties) -> MigrationState | None:
    """Return the state of a bucket's unfinished migration, or None if it has none."""
    if not properties.document(MIGRATION_RUN):
        return None
    return msgspec.json.decode(properties.document(MIGRATION_STATE), type=MigrationState)


def explain_other_source(state: MigrationState, source: SourceIdentity, created_ms: int) -> str:
    """Return why a source's bucket may not continue a migration, or "" if it may.

    Each of these would make files seem deleted that are not.
    """
    recorded = state.source
    if not recorded.is_same_store(source):
        return f"Its migration began from another store, at {recorded.url}. {ABANDON_ADVICE}"
    if source.limited_key_id not in ("", recorded.limited_key_id):
        keys = f"the key {recorded.limited_key_id!r} or " if recorded.limited_key_id else ""
        return (
            "Its migration began with another key, and this one may see fewer files. "
            f"Use {keys}MinIO's root key."
        )
    if has_date_moved(state.created_ms, created_ms):
        return (
            "The source's bucket was created again after the migration began, or this is "
            f"another store. {ABANDON_ADVICE}"
        )
    return ""


def has_date_moved(first_ms: int, second_ms: int) -> bool:
    """Compare two creation dates. 0 is unknown, and proves nothing."""
    return bool(first_ms and second_ms) and first_ms != second_ms


def is_likely_same_bucket(kept_count: int, outdated_count: int) -> bool:
    """Judge by the copies. The files of a new bucket have new dates, so none would be kept."""
    return kept_count >= outdated_count


def digest_setting(value: SettingValue) -> str:
    return blake2b(str(value).encode(), digest_size=8).hexdigest()


def choose_settings(
    properties: BucketProperties, copied: Mapping[str, str], wanted: Mapping[str, SettingValue]
) -> tuple[dict[str, SettingValue], dict[str, str], list[str]]:
    """Make the settings follow the source's, which are `wanted`, unless they were set here.

    Return the changes, the new value of `MigrationState.copied`, and the settings that are kept
    although the source has another value. Versioning always follows, since the versions need it.
    """
    current = read_settings(properties)
    changes = dict[str, SettingValue]()
    digests = dict(copied)
    kept_names = []
    for name, new in wanted.items():
        old = current.get(name)
        if old == new or (new is None and name in (VERSIONING, LOCK)):
            continue
        if old is None or name == VERSIONING or copied.get(name) == digest_setting(old):
            changes[name] = new
            digests[name] = digest_setting(new)
        elif new is not None and not (name == POLICY and _is_same_json(str(old), str(new))):
            kept_names.append(name)
    return changes, digests, kept_names


def _is_same_json(first: str, second: str) -> bool:
    try:
        return bool(json.loads(first) == json.loads(second))
    except ValueError:
        return False
