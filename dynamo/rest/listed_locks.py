"""The object locks that listings show, as far as the client may read them."""

import attrs

from dynamo.api.locks import ListedLocks, ListedRetention
from dynamo.kernel.model.documents import Documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.rest.permissions import ClientPermissions
from dynamo.text.timestamps import TIMESTAMP_MAX_MS, timestamp


@attrs.frozen
class LockViewer:
    """Describes the locks in one bucket to one client."""

    permissions: ClientPermissions
    bucket: str
    now_ms: int

    def describe(self, key: str, version_id: str, notes: Documents) -> ListedLocks:
        """Return each lock of a version, whether or not it is set."""
        locks = ListedLocks()
        if self._can_read("GetObjectRetention", key, version_id, notes):
            locks.retention = self._find_retention(notes)
        if self._can_read("GetObjectLegalHold", key, version_id, notes):
            locks.legal_hold = text_of(notes, LEGAL_HOLD) == "ON"
        return locks

    def describe_active(self, key: str, notes: Documents) -> ListedLocks | None:
        """Return only the locks that protect a current version, or None if there are none."""
        locks = ListedLocks()
        retention = self._find_retention(notes)
        if retention and self._can_read("GetObjectRetention", key, None, notes):
            locks.retention = retention
        is_held = text_of(notes, LEGAL_HOLD) == "ON"
        if is_held and self._can_read("GetObjectLegalHold", key, None, notes):
            locks.legal_hold = True
        return locks if locks.retention or locks.legal_hold else None

    def _can_read(self, action: str, key: str, version_id: str | None, notes: Documents) -> bool:
        return self.permissions.is_allowed_on_version(action, self.bucket, key, version_id, notes)

    def _find_retention(self, notes: Documents) -> ListedRetention | None:
        mode, _, until_ms = text_of(notes, RETENTION).partition(" ")
        if not until_ms or int(until_ms) <= self.now_ms:
            return None
        return ListedRetention(mode, timestamp(min(int(until_ms), TIMESTAMP_MAX_MS)))
