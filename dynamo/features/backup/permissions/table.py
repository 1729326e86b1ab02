"""Reads the permissions in the bucket table, and applies the changes of a restore."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.errors import BadRequest, BucketExists, OperationRefused
from dynamo.features.access.rules.entries import (
    NAME_BYTES_MAX,
    decode_key,
    key_entry_name,
    key_id_of,
    parse_grant_entry_name,
)
from dynamo.features.backup.permissions.entry_names import TRACKED, rebind_entry_name
from dynamo.features.backup.permissions.settings import DOCUMENTS, read_settings
from dynamo.features.backup.permissions.stored import (
    PUBLIC,
    RESTORED,
    AccessChange,
    AccessOrigin,
    BucketAccess,
    EntryChange,
    EntryOrigin,
    EntryState,
    Permissions,
)
from dynamo.features.identity.rules.trust import (
    IDENTITY_PREFIXES,
    LOGOUT_PREFIX,
    decode_issuer,
    decode_rule,
)
from dynamo.features.record_transfer.rules.records import with_fields
from dynamo.kernel.coordinator.buckets.bucket_changes import (
    BucketCoordinator,
    check_generation_limit,
)
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import check_configuration_size
from dynamo.kernel.model.formats.entries import (
    ADMIN,
    FORMER_ADMIN,
    ISSUER_PREFIX,
    RESTORED_PREFIX,
    bucket_id_of_permission,
)
from dynamo.kernel.storage.bucket_table import BucketTable


def read_permissions(
    states: Sequence[Bucket], table: BucketTable, *, requires_keys: bool = True
) -> Permissions:
    """Return the permissions in some states of `table`, with those of deleted buckets."""
    buckets = [state for state in states if state.generation and not state.is_system_entry]
    names = {bucket_id: state.name for state in buckets for bucket_id in state.stored_buckets()}
    return Permissions(
        tuple(_describe_entries(states, {b"": "", **names}, table)),
        tuple(
            _describe_bucket(bucket)
            for state in buckets
            for bucket in {state.bucket_id: state, **state.stored_buckets()}.values()
        ),
        tuple(s.name.removeprefix(FORMER_ADMIN) for s in states if s.name.startswith(FORMER_ADMIN)),
        requires_keys,
        {int(birth): time_ms for birth, time_ms in _read_times(states, RESTORED_PREFIX)},
        dict(_read_times(states, LOGOUT_PREFIX)),
    )


def _read_times(states: Sequence[Bucket], prefix: str) -> Iterator[tuple[str, int]]:
    for state in states:
        if state.exists and state.name.startswith(prefix):
            yield state.name.removeprefix(prefix), int(state.properties.entry)


def _describe_entries(
    states: Sequence[Bucket], names: dict[bytes, str], table: BucketTable
) -> Iterator[EntryState]:
    for state in states:
        bucket_id = bucket_id_of_permission(state.name) or b""
        bucket = names[bucket_id] if bucket_id in names else table.name_of(bucket_id)
        if state.generation and state.name.startswith(TRACKED) and bucket is not None:
            origin = _origin_of(state)
            yield EntryState(
                name=rebind_entry_name(state.name, b""),
                bucket=bucket,
                bucket_id=bucket_id,
                content=state.properties.entry,
                is_deleted=state.deleted,
                created_ms=state.created_ms,
                made=origin.made,
                stamp=state.stamp,
                revoked=state.stamp if state.deleted else state.since,
                births=origin.births,
                restored=_stamp_of(state, RESTORED),
            )


def _origin_of(entry: Bucket) -> EntryOrigin:
    if text := entry.properties.document(RESTORED):
        return msgspec.json.decode(text, type=EntryOrigin)
    return EntryOrigin((), max(entry.made, entry.since + 1))


def _stamp_of(state: Bucket, *names: str) -> int:
    return max((doc.stamp for doc in state.properties.documents if doc.name in names), default=0)


def _describe_bucket(bucket: Bucket) -> BucketAccess:
    revision = max(bucket.stamp, _stamp_of(bucket, *DOCUMENTS))
    origin = bucket.properties.document(RESTORED)
    return BucketAccess(
        bucket.name,
        bucket.bucket_id,
        bucket.created_ms,
        read_settings(bucket.properties.public, bucket.properties.document),
        revision,
        msgspec.json.decode(origin, type=AccessOrigin) if origin else None,
        is_local=revision > _stamp_of(bucket, RESTORED),
    )


@attrs.frozen
class PermissionChangeApplier:
    """Applies a restore's permission changes idempotently."""

    buckets: BucketCoordinator

    async def change_entry(self, change: EntryChange) -> Literal["restored", "differs"]:
        """Store a key, grant, issuer, trust rule or tombstone with its original timestamps."""
        buckets = self.buckets
        desired = change.wanted
        name = rebind_entry_name(desired.name, desired.bucket_id)
        right = parse_grant_entry_name(name)
        is_trust = name.startswith(IDENTITY_PREFIXES)
        if not (right or is_trust or key_id_of(name)) or len(name.encode()) > NAME_BYTES_MAX:
            raise BadRequest(
                "bad_body", f"{name[:60]!r} is not a key, grant, issuer or trust rule."
            )
        if is_trust:
            self._check_trust(desired)
        elif right is None:
            self._check_key(desired)
        holder = right and await buckets.read_latest(key_entry_name(right.key_id))
        if holder and holder.deleted and not desired.is_deleted:
            return "differs"
        existing = await buckets.read_latest(name)
        if existing.stamp != change.seen:
            is_repeated = (existing.stamp, existing.deleted) == (desired.stamp, desired.is_deleted)
            return "restored" if is_repeated else "differs"
        state = _supersede(existing, desired)
        buckets.limits.require_capacity(buckets.table.live, buckets.table.sizes, existing, state)
        await buckets.register.publish(state, buckets.make_deadline())
        return "restored"

    def _check_key(self, entry: EntryState) -> None:
        try:
            decode_key(entry.content)
        except msgspec.MsgspecError as error:
            raise BadRequest("bad_body", f"An access key is not valid: {error}.") from None

    def _check_trust(self, entry: EntryState) -> None:
        if entry.is_deleted:
            return
        try:
            (decode_issuer if entry.name.startswith(ISSUER_PREFIX) else decode_rule)(entry.content)
        except msgspec.MsgspecError as error:
            raise BadRequest("bad_body", f"Invalid issuer or trust rule: {error}.") from None

    async def change_access(self, bucket: Bucket, change: AccessChange) -> None:
        """Replace all access settings in one step, since a mix of old and new may allow more."""
        buckets = self.buckets
        documents = {name: change.wanted.get(name, "") for name in DOCUMENTS}
        documents[RESTORED] = msgspec.json.encode(change.origin).decode()

        async def derive(state: Bucket, stamp: int) -> Bucket:
            if _describe_bucket(state).settings not in (change.seen, change.wanted):
                message = "Its access settings changed during the restore. Run the command again."
                raise OperationRefused("settings_changed", message)
            properties = with_fields(state.properties, {PUBLIC: change.wanted.get(PUBLIC)})
            properties = properties.with_documents(stamp, documents)
            check_configuration_size(properties)
            return state.change(stamp, properties)

        read = partial(buckets.read_latest, bucket.name)
        await buckets.ballots.change(bucket, derive, buckets.make_deadline(), read)

    async def retire_token(self, digest: str) -> Literal["restored", "differs"]:
        """Record that an admin token was replaced. Return "differs" if the cluster is using it."""
        if (await self.buckets.read_latest(ADMIN)).properties.entry.hex() == digest:
            return "differs"
        with suppress(BucketExists):
            await self.buckets.create_or_update(
                FORMER_ADMIN + digest, BucketProperties(), change=False
            )
        return "restored"

    async def record_logout(self, digest: str, time_ms: int) -> Literal["restored"]:
        """Record a person's logout, unless the cluster knows of a later one."""
        content = BucketProperties(entry=b"%d" % time_ms)

        def keep_later(existing: BucketProperties) -> BucketProperties:
            return content if time_ms > int(existing.entry) else existing

        await self.buckets.create_or_update(
            LOGOUT_PREFIX + digest, content, change=True, edit=keep_later
        )
        return "restored"

    async def record_source_snapshot_time(self, birth: int, time_ms: int) -> None:
        """Record the source cluster's newest snapshot time, to detect outdated backups later."""
        content = BucketProperties(entry=b"%d" % time_ms)
        await self.buckets.create_or_update(f"{RESTORED_PREFIX}{birth}", content, change=True)


def _supersede(existing: Bucket, desired: EntryState) -> Bucket:
    """Build a restored entry that supersedes the current one, even with a lower timestamp."""
    origin = msgspec.json.encode(EntryOrigin(desired.births, desired.made)).decode()
    content = BucketProperties(entry=desired.content)
    properties = content.with_documents(desired.stamp, {RESTORED: origin})
    if existing.exists and desired.is_deleted:
        return replace(existing.delete(desired.stamp), properties=properties)
    if existing.exists and desired.stamp > existing.stamp and desired.revoked == existing.since:
        # Within a generation, a concurrent revocation wins.
        return existing.change(desired.stamp, properties)
    check_generation_limit(existing)
    new_state = existing.create(desired.stamp, desired.created_ms, properties)
    return replace(new_state, deleted=desired.is_deleted, since=desired.revoked)
