"""The restore route. It requires the same permissions as an S3 copy of the old version."""

from math import inf

import attrs

from dynamo.api import versions as api
from dynamo.errors import BadRequest, NoSuchFile, NoSuchVersion
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.restore.rules import VersionRetention
from dynamo.features.restore.service import Restorer, authorize_change, require_versioning
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_WRITE, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_key, decode_bucket
from dynamo.rest.serving import serve
from dynamo.text.timestamps import read_timestamp_range, timestamp

CLOCK_SKEW_MS = 5000
"""Tolerated client clock skew when `as_of` is in the future."""


@attrs.define(eq=False, repr=False)
class RestoreApi:
    coordinator: Coordinator
    day_s: float
    """The length of a day in lifecycle rules."""

    app = ApiRoutes()

    @serve(app, api.restore)
    @describe(
        "Versions",
        needs="any key",
        balancing="once",
        needs_signed_body=True,
        errors=(NoSuchFile, NoSuchVersion, BadRequest("no_versioning", "Versioning is paused.")),
        unaudited=FILE_WRITE,
    )
    async def restore(
        self, request: Request, bucket: str, body: api.RestoreJson
    ) -> api.RestoredJson:
        name = decode_bucket(bucket)
        _check_params(body)
        request.audit_note = AuditNote(bucket=name, key=body.key or "")
        now = self.coordinator.wall_ms() / 1000
        moment = None if body.as_of is None else _parse_as_of(body.as_of, now)
        bucket_state = await self.coordinator.find_bucket(name)
        key = body.key or body.prefix or ""
        if body.version is None:
            access_of(request).require("ListBucketVersions", name, key, None, Arguments(prefix=key))
        else:
            await authorize_change(access_of(request), "PutObject", name, key)
        require_versioning(bucket_state)
        request.foreground = True
        retention = VersionRetention.from_properties(
            bucket_state.properties, round(now * 1000), round(self.day_s * 1000)
        )
        restorer = Restorer(
            coordinator=self.coordinator,
            request=request,
            bucket=bucket_state,
            retention=retention,
            moment=moment,
            deletes_newer=body.delete_newer,
            is_dry_run=body.dry_run,
        )
        next_key = None
        if body.version is not None:
            files = [await restorer.restore_version(key, body.version)]
        elif body.key is not None:
            files = [await restorer.restore_file(key)]
        else:
            files, next_key = await restorer.restore_folder(key, body.start_after)
        is_folder = body.key is None
        as_of_ms = restorer.as_of_ms
        complete_since_ms = int(
            retention.history_complete_since_ms(key, retention.now_ms, is_folder=is_folder)
        )
        may_have_gaps = is_folder and as_of_ms is not None and as_of_ms < complete_since_ms
        retention_days = retention.noncurrent_days(key, is_folder=is_folder)
        return api.RestoredJson(
            files=files,
            next=next_key,
            as_of=None if as_of_ms is None else timestamp(as_of_ms),
            whole_since=timestamp(complete_since_ms) if may_have_gaps else None,
            kept_days=None if retention_days == inf else int(retention_days),
        )


def _check_params(params: api.RestoreJson) -> None:
    """Raise `BadRequest` for an invalid combination of restore options."""
    if (params.key is None) == (params.prefix is None):
        raise _bad_body_error(
            'Give either key, for one file, or prefix, for a folder such as "photos/".'
        )
    if params.key is not None:
        check_key(params.key)
    if "\0" in f"{params.prefix}{params.start_after}":
        raise _bad_body_error("Names cannot contain a NUL character.")
    if params.version is not None and (params.key is None or params.as_of is not None):
        raise _bad_body_error("version is for one file, and cannot be given with as_of.")
    if params.version is not None and not is_version_id(params.version):
        raise NoSuchVersion(f"The file has no version {params.version[:60]!r}.")
    if params.delete_newer and params.as_of is None:
        raise _bad_body_error("delete_newer needs as_of.")


def _parse_as_of(text: str, now: float) -> tuple[int, int]:
    """Parse `as_of` into a range of milliseconds. Raise `BadRequest` if it is in the future."""
    try:
        first_ms, last_ms = read_timestamp_range(text, now, is_local=False)
    except ValueError as error:
        raise _bad_body_error(f"as_of {text[:60]!r} {error}.") from None
    if first_ms > now * 1000 + CLOCK_SKEW_MS:
        cluster_time = timestamp(int(now * 1000))
        raise _bad_body_error(
            f"The time {text[:60]} is in the future. The cluster's time is {cluster_time}."
        )
    return max(first_ms, 0), max(last_ms, 0)


def _bad_body_error(detail: str) -> BadRequest:
    return BadRequest("bad_body", detail)
