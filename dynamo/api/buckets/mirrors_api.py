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

import re
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from dynamo.api.json_body import read_json
from dynamo.api.parameters import NO_PARAMETERS, read_query
from dynamo.api.server.errors import Answer, json_answer
from dynamo.api.server.request import AuditNote, Request
from dynamo.api.server.site import ApiRoutes
from dynamo.core.delivery.addresses import parse_url
from dynamo.core.delivery.mirrors import (
    MirrorRule,
    Remote,
    bad_mirror,
    check_bucket_there,
    check_remote_name,
    make_mirror_id,
    mirrors_of,
    replace_mirrors,
)
from dynamo.core.versions.bucket import Bucket, BucketProperties
from dynamo.core.versions.file_versions import versioning_of
from dynamo.core.versions.names import check_bucket, check_prefix, decode_bucket, decode_path
from dynamo.delivery.copying.copier import Abilities, prepare
from dynamo.delivery.copying.mirrors import Mirrors
from dynamo.delivery.copying.verifying import verify_page
from dynamo.delivery.service import DeliveryService
from dynamo.delivery.targets import DeliveryFailed
from dynamo.delivery.trust import read_authorities
from dynamo.errors import Refused

BODY_BYTES_MAX = 32 * 1024
RATE_MIN = 10_000
"""The lowest limit of a bandwidth, in bytes per second. Slower requests would time out."""


class _NewRemote(msgspec.Struct, forbid_unknown_fields=True):
    url: Annotated[str, Meta(max_length=1000)]
    key_id: Annotated[str, Meta(max_length=255)] = ""
    secret: str = ""
    region: str = "us-east-1"
    ca: str = ""
    bytes_per_second: Annotated[int, Meta(ge=RATE_MIN, le=10**15)] | None = None
    only_for: str | None = None
    """`BUCKET/BUCKET THERE` allows the remote for that mirror alone. The store is tried first."""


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

    def __init__(self, deliveries: DeliveryService) -> None:
        mirrors = deliveries.kinds["copy"]
        assert isinstance(mirrors, Mirrors)
        self._mirrors, self._remotes = mirrors, mirrors.remotes
        self._coordinator = mirrors.coordinator

    @app.route("/v1/remotes", methods=["GET"])
    def list_remotes(self, request: Request) -> Answer:
        read_query(request, NO_PARAMETERS)
        return json_answer({"remotes": [_describe(*each) for each in self._remotes.all().items()]})

    @app.route("/v1/remotes/<name>", methods=["PUT"])
    async def put_remote(self, request: Request, name: str) -> Answer:
        wanted = await read_json(request, _NewRemote, BODY_BYTES_MAX)
        remote = await self._make_remote(wanted)
        known = self._remotes.all().get(check_remote_name(name))
        if wanted.only_for is not None:
            bucket, _, there = wanted.only_for.partition("/")
            source = await self._coordinator.find_bucket(check_bucket(bucket))
            remote = replace(remote, only_for=wanted.only_for, bucket_id=source.bucket_id)
            await self._try(name, remote, check_bucket_there(there), source)
        elif known is not None:
            # A new key must not open a remote to all buckets.
            remote = replace(remote, only_for=known.only_for, bucket_id=known.bucket_id)
        await self._remotes.store(name, remote)
        return json_answer(_describe(name, remote))

    @app.route("/v1/remotes/<name>", methods=["DELETE"])
    async def delete_remote(self, request: Request, name: str) -> Answer:
        read_query(request, NO_PARAMETERS)
        await self._remotes.remove(check_remote_name(name))
        return Answer(204, [])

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
        abilities = await self._try(name, remote, there, source)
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

    async def _try(self, name: str, remote: Remote, there: str, source: Bucket) -> Abilities:
        """Return what a bucket at a remote can do. If it is missing, make it."""
        target = self._mirrors.open_bucket(remote, there)
        try:
            return await prepare(self._coordinator, source, name, target)
        except DeliveryFailed as error:
            raise Refused("remote_failed", f"{remote.url} cannot be used. {error}") from None

    async def _make_remote(self, wanted: _NewRemote) -> Remote:
        try:
            url = parse_url(wanted.url)
        except ValueError as error:
            raise bad_mirror(f"The URL {error}.") from None
        try:
            if wanted.ca:
                read_authorities(wanted.ca)
        except ValueError as error:
            raise bad_mirror(f"ca {error}.") from None
        if url.path != "/":
            raise bad_mirror("The URL of a remote has no path. A mirror names its bucket there.")
        if not re.fullmatch(r"[\w-]{1,64}", wanted.region, re.ASCII):
            raise bad_mirror("A region has letters, digits and hyphens, as in eu-west-1.")
        has_key = bool(re.fullmatch("[!-+.0-~-]+", wanted.key_id) and wanted.secret)
        if not has_key and (wanted.key_id or wanted.secret):
            raise bad_mirror("A key has an id without spaces, commas and slashes, and a secret.")
        remote = Remote(
            url=url.origin,
            region=wanted.region,
            key_id=wanted.key_id,
            ca=wanted.ca,
            bytes_per_s=wanted.bytes_per_second or 0,
        )
        return await self._remotes.with_secret(remote, wanted.secret)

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


def _describe(name: str, remote: Remote) -> dict[str, Any]:
    return {
        "name": name,
        "url": remote.url,
        "region": remote.region,
        "key_id": remote.key_id or None,
        "bytes_per_second": remote.bytes_per_s or None,
        "only_for": remote.only_for or None,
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
