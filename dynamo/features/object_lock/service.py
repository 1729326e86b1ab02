"""Reads and changes the retention and the legal hold of a version, for S3 and `/v1` alike."""

from collections.abc import Callable

import attrs
from msgspec.structs import replace

from dynamo.errors import BadRequest, CallersFault, NoSuchFile
from dynamo.features.access.permissions import access_of, object_permissions
from dynamo.features.object_lock.rules import Retention, can_change_retention, retention_of
from dynamo.features.s3.errors import S3Error
from dynamo.features.s3.version_lookup import authorize_not_found, find_version
from dynamo.features.versioning.version_changes import update_attributes
from dynamo.http.request import AuditNote, Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, Attempt
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.versions import supports_object_lock
from dynamo.kernel.model.record import Version
from dynamo.text.setting_changes import SettingChange


class NoObjectLock(CallersFault):
    """The bucket does not have object lock."""

    code = "no_object_lock"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"The bucket {bucket!r} does not have object lock, so its files cannot be locked. "
            "Its owner can enable that with `dynamo bucket lock`."
        )


class RetentionInPast(BadRequest):
    """A retention must end in the future."""

    def __init__(self) -> None:
        super().__init__("bad_retention", "The retain until date must be in the future!")


class RetentionLocked(CallersFault):
    """The current retention does not allow the change."""

    code = "retention_locked"
    http_status = 403

    def __init__(self, retention: Retention) -> None:
        exception = ", unless you bypass governance mode" if retention.mode == "GOVERNANCE" else ""
        super().__init__(
            f"The current retention does not allow this change. It is {retention.mode} until "
            f"{retention.until}, and can only be extended{exception}."
        )


@attrs.frozen
class VersionLocks:
    """The locks of the version that a request names. Each method returns that version's ID."""

    coordinator: Coordinator
    request: Request
    bucket: str
    key: str
    version_id: str
    """Empty for the current version."""

    async def read_retention(self) -> tuple[str, Retention | None]:
        version_id, version = await self._find("GetObjectRetention")
        return version_id, retention_of(version)

    async def read_legal_hold(self) -> tuple[str, str]:
        """The status is "ON", "OFF", or "" if it was never set."""
        version_id, version = await self._find("GetObjectLegalHold")
        return version_id, text_of(version.notes, LEGAL_HOLD)

    async def set_retention(
        self, retention: Retention | None, attempt: Attempt | None, *, bypass: bool
    ) -> str:
        """Replace or remove the retention. `bypass` asks to override GOVERNANCE mode."""
        access = access_of(self.request)
        if retention is not None:
            access.set_arguments(
                replace(
                    access.arguments, lock_mode=retention.mode, retain_until_ms=retention.until_ms
                )
            )
        version_id = await self._begin_change("PutObjectRetention")
        if bypass:
            access.require("BypassGovernanceRetention", self.bucket, self.key)
        now_ms = self.coordinator.wall_ms()
        if retention is not None and retention.until_ms <= now_ms:
            raise RetentionInPast

        def edit(version: Version) -> dict[str, str]:
            old = retention_of(version)
            if old is not None and not can_change_retention(old, retention, now_ms, bypass=bypass):
                raise RetentionLocked(old)
            self.request.record_change(
                SettingChange("retention", _audit_value(old), _audit_value(retention))
            )
            return {RETENTION: "" if retention is None else retention.encode()}

        return await self._update(version_id, edit, attempt)

    async def set_legal_hold(self, is_on: bool, attempt: Attempt | None) -> str:
        status = "ON" if is_on else "OFF"
        access = access_of(self.request)
        access.set_arguments(replace(access.arguments, legal_hold=status))
        version_id = await self._begin_change("PutObjectLegalHold")

        def edit(version: Version) -> dict[str, str]:
            was_on = text_of(version.notes, LEGAL_HOLD) == "ON"
            self.request.record_change(SettingChange("legal_hold", was_on, is_on))
            return {LEGAL_HOLD: status}

        return await self._update(version_id, edit, attempt)

    async def _begin_change(self, action: str) -> str:
        """Authorize a change, name it in the audit log, and return the ID of its version."""
        note = AuditNote(
            action, f"{self.bucket}/{self.key}", is_change=True, version_id=self.version_id
        )
        self.request.audit_note = note
        version_id, _ = await self._find(action)
        self.request.audit_note = replace(note, version_id=version_id)
        return version_id

    async def _find(self, action: str) -> tuple[str, Version]:
        """Read the version, and authorize `action` against its ACL and tags."""
        access = access_of(self.request)
        file = self.bucket, self.key
        try:
            read_result, version = await find_version(self.coordinator, *file, self.version_id)
        except NoSuchFile, S3Error:
            authorize_not_found(access, action, *file, None)
            raise
        access.require(action, *file, object_permissions(version))
        if not supports_object_lock(read_result.bucket.properties):
            raise NoObjectLock(self.bucket)
        return read_result.version_id, version

    async def _update(
        self, version_id: str, edit: Callable[[Version], dict[str, str]], attempt: Attempt | None
    ) -> str:
        return await update_attributes(
            self.coordinator,
            self.bucket,
            self.key,
            edit,
            options=STRICT,
            version_id=self.version_id,
            current_id=version_id,
            attempt=attempt,
            client_left=self.request.check_client_left,
        )


def _audit_value(retention: Retention | None) -> dict[str, str] | None:
    return None if retention is None else {"mode": retention.mode, "until": retention.until}
