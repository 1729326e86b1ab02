"""The restore route. It requires the same permissions as an S3 copy of the old version."""

from __future__ import annotations

from math import inf

import attrs
import msgspec

from dynamo.errors import BadRequest, NoSuchFile, NoSuchVersion
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.restore.rules import VersionRetention
from dynamo.features.restore.service import (
    RestoredFile,
    Restorer,
    require_change,
    require_versioning,
)
from dynamo.features.versioning.api import bucket_name
from dynamo.http.errors import Answer, json_answer
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import is_id
from dynamo.kernel.model.names import check_key
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import Moment
from dynamo.text.timestamps import read_moment, timestamp

AHEAD_MS = 5000
"""Tolerated client clock skew when `as_of` is in the future."""


class _Restore(msgspec.Struct, forbid_unknown_fields=True):
    key: str | None = None
    """The file to restore."""

    prefix: str | None = None
    """Restore all files with this prefix. An alternative to `key`."""

    version: str | None = None
    """The ID of the version of `key` to restore."""

    as_of: str | None = None
    """The point in time to restore to, such as `2026-12-24T18:00:00Z`. A whole second includes all
    writes in that second. Without `as_of` and `version`, deleted files are restored."""

    delete_newer: bool = False
    """True to add delete markers to files that are known not to have existed at `as_of`."""

    dry_run: bool = False
    """True to report the changes without making them."""

    start_after: str = ""
    """The `next` value of the previous response."""


class _Restored(msgspec.Struct):
    """One page of restore results."""

    files: list[RestoredFile]
    next: str | None
    """The `start_after` for the next request, None after the last one."""

    as_of: Moment | None
    """The restore point, as parsed."""

    whole_since: Moment | None
    """Files deleted before this time may be missing from the version history. None unless `as_of`
    is earlier."""

    kept_days: int | None
    """Days until a lifecycle rule may expire the versions that this restore made noncurrent."""


@attrs.define(eq=False)
class RestoreApi:
    coordinator: Coordinator
    day_s: float
    """The length of a day in lifecycle rules."""

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/restore", methods=["POST"])
    @describe(
        "Versions",
        needs="any key",
        body=_Restore,
        answers={200: _Restored},
        errors=(NoSuchFile, NoSuchVersion, BadRequest("no_versioning", "Versioning is paused.")),
    )
    async def restore(self, request: Request, bucket: str) -> Answer:
        """Restore deleted files or earlier versions.

        A restore only adds versions, and is safe to repeat. A large prefix takes several requests.
        """
        name = bucket_name(bucket)
        wanted = await read_json(request, _Restore)
        _check(wanted)
        now = self.coordinator.wall_ms() / 1000
        moment = None if wanted.as_of is None else _read_past(wanted.as_of, now)
        found = await self.coordinator.find_bucket(name)
        key = wanted.key or wanted.prefix or ""
        if wanted.version is None:
            access_of(request).require("ListBucketVersions", name, key, None, Arguments(prefix=key))
        else:
            await require_change(access_of(request), "PutObject", name, key)
        require_versioning(found)
        request.foreground = True
        keeping = VersionRetention.of(found.properties, round(now * 1000), round(self.day_s * 1000))
        restorer = Restorer(
            coordinator=self.coordinator,
            request=request,
            bucket=found,
            keeping=keeping,
            moment=moment,
            deletes_newer=wanted.delete_newer,
            is_dry_run=wanted.dry_run,
        )
        following = None
        if wanted.version is not None:
            files = [await restorer.restore_version(key, wanted.version)]
        elif wanted.key is not None:
            files = [await restorer.restore_file(key)]
        else:
            files, following = await restorer.restore_folder(key, wanted.start_after)
        is_folder = wanted.key is None
        as_of_ms = restorer.as_of_ms
        whole_ms = int(keeping.whole_since_ms(key, keeping.now_ms, is_folder=is_folder))
        may_lack = is_folder and as_of_ms is not None and as_of_ms < whole_ms
        days = keeping.days(key, is_folder=is_folder)
        content = _Restored(
            files=files,
            next=following,
            as_of=None if as_of_ms is None else timestamp(as_of_ms),
            whole_since=timestamp(whole_ms) if may_lack else None,
            kept_days=None if days == inf else int(days),
        )
        return json_answer(content)


def _check(wanted: _Restore) -> None:
    """Raise `BadRequest` for an invalid combination of restore options."""
    if (wanted.key is None) == (wanted.prefix is None):
        raise _bad('Give either key, for one file, or prefix, for a folder such as "photos/".')
    if wanted.key is not None:
        check_key(wanted.key)
    if "\0" in f"{wanted.prefix}{wanted.start_after}":
        raise _bad("Names cannot contain a NUL character.")
    if wanted.version is not None and (wanted.key is None or wanted.as_of is not None):
        raise _bad("version is for one file, and cannot be given with as_of.")
    if wanted.version is not None and not is_id(wanted.version):
        raise NoSuchVersion(f"The file has no version {wanted.version[:60]!r}.")
    if wanted.delete_newer and wanted.as_of is None:
        raise _bad("delete_newer needs as_of.")


def _read_past(text: str, now: float) -> tuple[int, int]:
    """Parse `as_of` into a range of milliseconds. Raise `BadRequest` if it is in the future."""
    try:
        first_ms, last_ms = read_moment(text, now, is_local=False)
    except ValueError as error:
        raise _bad(f"as_of {text[:60]!r} {error}.") from None
    if first_ms > now * 1000 + AHEAD_MS:
        present = timestamp(int(now * 1000))
        raise _bad(f"The time {text[:60]} is in the future. The cluster's time is {present}.")
    return max(first_ms, 0), max(last_ms, 0)


def _bad(detail: str) -> BadRequest:
    return BadRequest("bad_body", detail)
