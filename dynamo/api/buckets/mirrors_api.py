"""The API for mirrors, and for the remotes to which they copy.

GET /v1/remotes                                  all remotes, without secrets
PUT /v1/remotes/{name}                           allow a remote, or change one
DELETE /v1/remotes/{name}
GET /v1/mirrors                                  the mirrors of all buckets that the client owns
POST /v1/buckets/{bucket}/mirrors                add a mirror, or change the one with this route
DELETE /v1/buckets/{bucket}/mirrors/{id}         end a mirror; the copies stay
POST /v1/buckets/{bucket}/mirrors/{id}/verify    compare a page of files, and mend them if asked

Only the admin may name an address. `/v1/deliveries` tells how far behind a mirror is.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from dynamo.api.json_body import read_json
from dynamo.api.parameters import NO_PARAMETERS, read_query
from dynamo.api.server.errors import Answer, json_answer
from dynamo.api.server.request import AuditNote, Request
from dynamo.api.server.site import ApiRoutes
from dynamo.core.delivery.mirrors import (
    MirrorRule,
    bad_mirror,
    check_bucket_there,
    make_mirror_id,
    mirrors_of,
    replace_mirrors,
)
from dynamo.core.versions.bucket import Bucket, BucketProperties
from dynamo.core.versions.file_versions import versioning_of
from dynamo.core.versions.names import check_prefix, decode_bucket, decode_path
from dynamo.delivery.copying.mirrors import Mirrors
from dynamo.delivery.copying.verifying import verify_page
from dynamo.delivery.targets import DeliveryFailed
from dynamo.errors import Refused

BODY_BYTES_MAX = 32 * 1024


class _NewMirror(msgspec.Struct, forbid_unknown_fields=True):
    remote: str
    bucket: str = ""
    prefix: str = ""
    deletes: bool = True


class _Verification(msgspec.Struct, forbid_unknown_fields=True):
    after: str = ""
    repair: bool = False


class MirrorsApi:
    """The routes for mirrors and remotes."""

    app = ApiRoutes()

    def __init__(self, mirrors: Mirrors) -> None:
        self._mirrors, self._remotes = mirrors, mirrors.remotes
        self._coordinator = mirrors.coordinator

    @app.route("/v1/mirrors", methods=["GET"])
    async def list_mirrors(self, request: Request) -> Answer:
        read_query(request, NO_PARAMETERS)
        access = request.access
        found = [
            self._describe(bucket, mirror)
            for bucket in await self._coordinator.list_buckets()
            for mirror in mirrors_of(bucket.properties)
            if access.kind == "admin" or access.is_allowed("configure", bucket.name)
        ]
        return json_answer({"mirrors": found})

    @app.route("/v1/buckets/<bucket>/mirrors", methods=["POST"])
    async def add(self, request: Request, bucket: str) -> Answer:
        wanted = await read_json(request, _NewMirror, BODY_BYTES_MAX)
        source = await self._coordinator.find_bucket(decode_bucket(bucket))
        there = check_bucket_there(wanted.bucket or source.name)
        name, remote = wanted.remote, self._remotes.all().get(wanted.remote)
        if remote is None or not remote.is_for(source, there):
            raise bad_mirror(
                f"There is no remote {name!r} that this bucket may use. Give a URL with http:// or "
                "https://, or ask an operator for `dynamo remote add`."
            )
        route = (name, there, check_prefix(wanted.prefix))
        _require_reading(request, source, wanted.prefix)
        request.audit_note = AuditNote(target=f"{source.name} to {name}", is_change=True)
        abilities = await self._mirrors.try_route(source, route, remote)
        new = MirrorRule(
            id=make_mirror_id(route),
            remote=name,
            bucket=there,
            prefix=wanted.prefix,
            copies_deletes=wanted.deletes,
            site=abilities.site,
        )
        # The mirror may be there under another id, which a rule of S3 has given it.
        known = [mirror for mirror in mirrors_of(source.properties) if mirror.route == route]
        new = replace(known[0], copies_deletes=wanted.deletes, is_enabled=True) if known else new

        def edit(properties: BucketProperties) -> dict[str, str]:
            others = [mirror for mirror in mirrors_of(properties) if mirror.route != route]
            return replace_mirrors(properties, [*others, new], self._coordinator.writer.wall_ms())

        changed = await self._coordinator.change_documents(source.name, edit)
        loses = bool(versioning_of(source.properties)) and not abilities.has_versions
        told = self._describe(changed, _find(changed, new.id))
        return json_answer({**told, "loses_versions": loses})

    @app.route("/v1/buckets/<bucket>/mirrors/<mirror_id>", methods=["DELETE"])
    async def remove(self, request: Request, bucket: str, mirror_id: str) -> Answer:
        read_query(request, NO_PARAMETERS)
        source = await self._coordinator.find_bucket(decode_bucket(bucket))
        ended = _find(source, decode_path(mirror_id.encode()))

        def edit(properties: BucketProperties) -> dict[str, str]:
            others = [mirror for mirror in mirrors_of(properties) if mirror.id != ended.id]
            return replace_mirrors(properties, others, self._coordinator.writer.wall_ms())

        left = mirrors_of((await self._coordinator.change_documents(source.name, edit)).properties)
        remote = self._remotes.all().get(ended.remote)
        is_own = remote is not None and remote.bucket_id == source.bucket_id
        if is_own and all(mirror.remote != ended.remote for mirror in left):
            await self._remotes.remove(ended.remote)
        return Answer(204, [])

    @app.route("/v1/buckets/<bucket>/mirrors/<mirror_id>/verify", methods=["POST"])
    async def verify(self, request: Request, bucket: str, mirror_id: str) -> Answer:
        wanted = await read_json(request, _Verification, BODY_BYTES_MAX)
        source = await self._coordinator.find_bucket(decode_bucket(bucket))
        mirror = _find(source, decode_path(mirror_id.encode()))
        _require_reading(request, source, mirror.prefix)
        try:
            copier = self._mirrors.find_copier(source, mirror)
            page = await verify_page(copier, check_prefix(wanted.after), repairs=wanted.repair)
        except DeliveryFailed as error:
            raise Refused("remote_failed", str(error)) from None
        differences = [
            {"key": key, "difference": difference, "mended": is_mended, "reason": reason or None}
            for key, (difference, is_mended, reason) in sorted(page.mismatches.items())
        ]
        return json_answer({"files": page.files, "differences": differences, "next": page.next})

    def _describe(self, bucket: Bucket, mirror: MirrorRule) -> dict[str, Any]:
        remote = self._remotes.all().get(mirror.remote)
        return {
            "bucket": bucket.name,
            "id": mirror.id,
            "remote": mirror.remote,
            "url": remote and f"{remote.url}/{mirror.bucket}",
            "prefix": mirror.prefix,
            "deletes": mirror.copies_deletes,
            "enabled": mirror.is_enabled,
            "bytes_per_second": (remote and remote.bytes_per_s) or None,
            "delivery": self._mirrors.delivery_of(bucket, mirror).id,
        }


def _require_reading(request: Request, bucket: Bucket, prefix: str) -> None:
    """Raise `AccessDenied` unless the client may read the files that a mirror reads for it."""
    if request.access.kind != "admin":
        request.access.require("GetObject", bucket.name, prefix)


def _find(bucket: Bucket, mirror_id: str) -> MirrorRule:
    for mirror in mirrors_of(bucket.properties):
        if mirror.id == mirror_id:
            return mirror
    raise Refused("no_such_mirror", f"The bucket {bucket.name!r} has no mirror {mirror_id!r}.")
