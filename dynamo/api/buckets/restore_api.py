"""Restoring a file or a folder in a bucket with versioning.

POST /v1/buckets/{bucket}/restore

A restore needs the rights that S3 asks for a copy of the old version. One request does a part of
a large folder, and `next` in its answer says where the next one goes on.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from datetime import datetime
from typing import Any, Literal

import attrs
import msgspec
from twisted.internet.defer import Deferred, FirstError, gatherResults

from dynamo.api.buckets.versions_api import bucket_name
from dynamo.api.json_body import read_json
from dynamo.api.object_response import timestamp
from dynamo.api.server.access import RequestAccess, StoredRights, stored_rights
from dynamo.api.server.errors import Answer, NoSuchVersion, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.coordinator.coordinator import STRICT, Coordinator
from dynamo.coordinator.versioning.restoring import (
    FilePast,
    pasts_of_files,
    upload_again,
    written_ms,
)
from dynamo.core.access.acl import encode_acl, private_acl
from dynamo.core.access.bucket_rules import ACL, rules_of
from dynamo.core.retention.object_lock import RETENTION, default_retention
from dynamo.core.retention.tags import TAGS
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.documents import text_of
from dynamo.core.versions.file_versions import is_delete_marker, is_id, versioning_of
from dynamo.core.versions.names import check_key
from dynamo.core.versions.record import Version
from dynamo.errors import BadRequest, DynamoError, NoSuchFile

LOOKED_MAX = 1000
CHANGED_MAX = 200
BYTES_MAX = 256 * 1024 * 1024
"""A request ends when it has looked at or changed so many files, or restored so many bytes."""

AT_ONCE = 8

Outcome = Literal["restored", "deleted", "unchanged", "newer", "failed"]


class _Wanted(msgspec.Struct, forbid_unknown_fields=True):
    key: str | None = None
    prefix: str | None = None
    version: str | None = None
    as_of: str | None = None
    """A time as in RFC 3339. Without it and without a version, deleted files come back."""

    delete_newer: bool = False
    """True to put a delete marker on files that did not exist at that time."""

    dry_run: bool = False
    start_after: str = ""


@attrs.define(eq=False)
class RestoreApi:
    """The route that restores. `wall_clock()` returns seconds since the epoch."""

    coordinator: Coordinator
    wall_clock: Callable[[], float]

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/restore", methods=["POST"])
    async def restore(self, request: Request, bucket: str) -> Answer:
        name, wanted = bucket_name(bucket), await read_json(request, _Wanted)
        _check(wanted)
        found = await self.coordinator.find_bucket(name)
        place = wanted.key or wanted.prefix or ""
        if wanted.version is None:
            request.access.require("ListBucketVersions", name, place)
        else:
            await _require_change(request.access, "PutObject", name, place)
        _require_versioning(found)
        request.foreground = True
        work = _Restore(self.coordinator, request, name, wanted, self.wall_clock)
        files, following = await (work.file(place) if wanted.key else work.folder(place))
        return json_answer({"files": files, "next": following})


@attrs.define(eq=False)
class _Restore:
    """The work of one request."""

    coordinator: Coordinator
    request: Request
    bucket: str
    wanted: _Wanted
    wall_clock: Callable[[], float]

    async def file(self, key: str) -> tuple[list[dict[str, Any]], None]:
        """Restore one file, and return what became of it."""
        if self.wanted.version is not None:
            made = await self._write_again(key, self.wanted.version)
            return [{"key": key, "outcome": "restored", "from": self.wanted.version, **made}], None
        as_of_ms = _read_time(self.wanted.as_of)
        async with aclosing(pasts_of_files(self.coordinator, self.bucket, key, "", as_of_ms)) as it:
            past = await anext(it, None)
        if past is None or past.newest.key != key:
            raise NoSuchFile(self.bucket, key)
        if past.content is None and not self.wanted.delete_newer:
            raise NoSuchVersion(
                "No version of the file is left."
                if as_of_ms is None
                else "The file did not exist at that time, or that version is not kept any more."
            )
        return [await self._change(past)], None

    async def folder(self, prefix: str) -> tuple[list[dict[str, Any]], str | None]:
        """Restore the next files of a folder. Return what became of each, and where to go on."""
        pasts, following = await self._next_files(prefix)
        waiting, files = iter(pasts), list[dict[str, Any]]()

        async def work() -> None:
            for past in waiting:
                try:
                    files.append(await self._change(past))
                except DynamoError as error:
                    why = {"code": error.code, "detail": str(error)}
                    files.append({"key": past.newest.key, "outcome": "failed", **why})

        workers = [Deferred.fromCoroutine(work()) for _ in range(AT_ONCE)]
        try:
            await gatherResults(workers, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        return sorted(files, key=lambda file: file["key"]), following

    async def _next_files(self, prefix: str) -> tuple[list[FilePast], str | None]:
        pasts, changed, size = list[FilePast](), 0, 0
        after, as_of_ms = self.wanted.start_after, _read_time(self.wanted.as_of)
        every = pasts_of_files(self.coordinator, self.bucket, prefix, after, as_of_ms)
        async with aclosing(every):
            async for past in every:
                if len(pasts) >= LOOKED_MAX or changed >= CHANGED_MAX or size >= BYTES_MAX:
                    return pasts, pasts[-1].newest.key
                pasts.append(past)
                if not self.wanted.dry_run and self._outcome(past) in ("restored", "deleted"):
                    changed += 1
                    size += 0 if past.content is None else past.content.version.size
        return pasts, None

    def _outcome(self, past: FilePast) -> Outcome:
        if past.is_as_wanted or past.wanted is past.newest:
            return "unchanged"
        if past.content is not None:
            return "restored"
        return "deleted" if self.wanted.delete_newer else "newer"

    async def _change(self, past: FilePast) -> dict[str, Any]:
        """Make a file as it was, and return what became of it."""
        key, outcome = past.newest.key, self._outcome(past)
        told = {"key": key, "outcome": outcome, "changed": timestamp(written_ms(past.newest))}
        if outcome == "restored" and past.content is not None:
            told["from"] = past.content.id
            if not self.wanted.dry_run:
                return told | await self._write_again(key, past.content.id)
        elif outcome == "deleted" and not self.wanted.dry_run:
            await _require_change(self.request.access, "DeleteObject", self.bucket, key)
            _require_versioning(await self.coordinator.find_bucket(self.bucket))
            left = self.request.has_client_left
            guard = self.request.access.guard_of(self.bucket, key)
            await self.coordinator.delete(
                self.bucket, key, options=STRICT, condition=guard, left=left
            )
        return told

    async def _write_again(self, key: str, version_id: str) -> dict[str, Any]:
        access = self.request.access
        await _require_change(access, "PutObject", self.bucket, key)
        found = await self.coordinator.get(self.bucket, key, options=STRICT, version_id=version_id)
        version = next(iter(found.record.siblings()), None)
        rights = None if version is None else stored_rights(version)
        access.require("GetObjectVersion", self.bucket, key, rights)
        if version is None:
            raise NoSuchVersion(f"The file has no version {version_id!r}.")
        if is_delete_marker(version):
            raise NoSuchVersion("This version only says that the file was deleted. Take another.")
        _require_versioning(found.bucket)
        notes = self._notes(found.bucket, key, version)
        if self.wanted.dry_run:
            return {}
        upload = upload_again(self.coordinator, found, version, notes)
        left, guard = self.request.has_client_left, access.guard_of(self.bucket, key)
        written = await self.coordinator.put(
            self.bucket, key, upload, options=STRICT, condition=guard, left=left
        )
        return {"id": written.version_id}

    def _notes(self, bucket: Bucket, key: str, old: Version) -> dict[str, str]:
        """Return the old tags, with the lock and the owner that a new file gets."""
        access, notes = self.request.access, {}
        owner = access.owner_of_upload(bucket.name, key)
        if tags := text_of(old.notes, TAGS):
            own = StoredRights(None, {}, owner is not None)
            access.require("GetObjectTagging", bucket.name, key, stored_rights(old))
            access.require("PutObjectTagging", bucket.name, key, own)
            notes[TAGS] = tags
        if (retention := default_retention(bucket.properties)) is not None:
            notes[RETENTION] = retention.begin(int(self.wall_clock() * 1000)).encode()
        if owner and owner != bucket.properties.owner and rules_of(bucket).has_acls:
            notes[ACL] = encode_acl(private_acl(owner))
        return notes


async def _require_change(access: RequestAccess, action: str, bucket: str, key: str) -> None:
    await access.look_at_file(bucket, key)
    access.require(action, bucket, key)


def _require_versioning(bucket: Bucket) -> None:
    """Refuse a restore unless each write makes a new version. Otherwise it would replace one."""
    state = versioning_of(bucket.properties)
    if state != "Enabled":
        why = (
            "Versioning is paused, so a restore could destroy the present version."
            if state
            else "This bucket keeps no old versions, so there is nothing to restore."
        )
        raise BadRequest(
            "no_versioning",
            f"{why} Switch versioning on in the bucket's settings, or with "
            "`dynamo bucket set BUCKET --versioning on`.",
        )


def _check(wanted: _Wanted) -> None:
    """Raise `BadRequest` unless the fields fit together."""
    if (wanted.key is None) == (wanted.prefix is None):
        raise _bad('Give either key, for one file, or prefix, for a folder such as "photos/".')
    if wanted.key is not None:
        check_key(wanted.key)
    if "\0" in f"{wanted.prefix}{wanted.start_after}":
        raise _bad("No name has a NUL character.")
    if wanted.version is not None and (wanted.key is None or wanted.as_of is not None):
        raise _bad("version is for one file, and cannot be given with as_of.")
    if wanted.version is not None and not is_id(wanted.version):
        raise NoSuchVersion(f"The file has no version {wanted.version[:60]!r}.")
    if wanted.delete_newer and wanted.as_of is None:
        raise _bad("delete_newer needs as_of.")


def _read_time(text: str | None) -> int | None:
    """Return a time as in RFC 3339 in milliseconds since the epoch."""
    if text is None:
        return None
    try:
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is not None:
            return round(moment.timestamp() * 1_000_000) // 1000
    except (ValueError, OverflowError):
        pass
    raise _bad("as_of must be a time with its zone, such as 2026-12-24T18:00:00Z.")


def _bad(detail: str) -> BadRequest:
    return BadRequest("bad_body", detail)
