"""Keeps a client that only a bucket's ACL lets write from replacing the files of other users."""

from functools import partial

from dynamo.errors import AccessDenied
from dynamo.features.access.authorizer import AuthorizationSources
from dynamo.features.access.permissions import object_permissions
from dynamo.features.access.rules.decision import is_guest_writer
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.record import Version


class GuestWrites:
    """The files that one request may replace as a guest. `key_id` is None for anonymous clients."""

    def __init__(self, sources: AuthorizationSources, key_id: str | None) -> None:
        self._sources = sources
        self._key_id = key_id
        self._free_files: set[tuple[str, str]] = set()
        self._guards: dict[tuple[str, str], PermissionGuard] = {}

    def is_guest(self, bucket: str, key: str) -> bool:
        table = self._sources.credentials.keys.table
        return is_guest_writer(table, self._sources.buckets.get(bucket), self._key_id, key)

    async def load_owner(self, bucket: str, key: str) -> None:
        versions = await self._sources.find_file(bucket, key)
        if all(_is_owned_by(self._key_id, version) for version in versions):
            self._free_files.add((bucket, key))
        else:
            self._free_files.discard((bucket, key))

    def is_free(self, bucket: str, key: str) -> bool:
        """Return True if `load_owner` has found the file to be absent, or the client's own."""
        return (bucket, key) in self._free_files

    def require_free(self, bucket: str, key: str) -> None:
        """Raise `AccessDenied` unless the file is free. Its write must then use `guard_of`."""
        guard = PermissionGuard(
            partial(_is_owned_by, self._key_id), partial(_foreign_file_error, self._key_id)
        )
        if not self.is_free(bucket, key):
            raise guard.error()
        self._guards[bucket, key] = guard

    def guard_of(self, bucket: str, key: str) -> PermissionGuard | None:
        """Return the precondition of a write, which fails if another user has taken the name."""
        return self._guards.get((bucket, key))


def _is_owned_by(key_id: str | None, version: Version) -> bool:
    permissions = object_permissions(version)
    acl = None if permissions is None else permissions.acl
    return acl is not None and acl.owner == key_id


def _foreign_file_error(key_id: str | None) -> AccessDenied:
    return AccessDenied(
        "access_denied" if key_id else "no_credentials",
        "This file belongs to another user. The bucket's ACL only lets you create files and "
        "change your own. Choose another name.",
    )
