"""The API for access keys and their rights.

POST /v1/keys                            make a key; its secret is in this answer only
GET /v1/keys                             all keys, with their rights
DELETE /v1/keys/{id}                     revoke a key for good, and say which members know it
GET /v1/buckets/{bucket}/keys            the keys that have a right in a bucket
PUT /v1/buckets/{bucket}/keys/{id}       give a key a right: {"right": "read|write|owner"}
DELETE /v1/buckets/{bucket}/keys/{id}    take rights away; ?right= and ?prefix= choose among them
POST /v1/links                           make a link with which anybody can read or write one file
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Annotated, Any
from urllib.parse import urlencode

import attrs
import msgspec

from dynamo.api.json_body import read_json
from dynamo.api.object_response import timestamp
from dynamo.api.parameters import NO_PARAMETERS, read_attempt, read_query
from dynamo.api.server.errors import Answer, json_answer
from dynamo.api.server.request import AuditNote, Request
from dynamo.api.server.site import ApiRoutes
from dynamo.api.write_headers import refuse_unheeded
from dynamo.coordinator.coordinator import Coordinator
from dynamo.coordinator.secrets.access_keys import AccessKeys
from dynamo.core.access.entries import RIGHTS, Right, RightName
from dynamo.core.access.signature_v4 import LINK_S_MAX, make_link
from dynamo.core.versions.names import (
    check_bucket,
    check_key,
    decode_bucket,
    decode_path,
    encode_key,
    encode_segment,
)
from dynamo.errors import AccessDenied, BadRequest

PREFIX_BYTES_MAX = 400
"""A right is stored under a name that contains its prefix. A row's key has at most 511 bytes."""

_Moment = Annotated[datetime, msgspec.Meta(tz=True)]
_LINK_SECONDS = msgspec.Meta(
    ge=1, le=LINK_S_MAX, description=f"1 to {LINK_S_MAX}, because a link works at most 7 days"
)


class _NewKey(msgspec.Struct, forbid_unknown_fields=True):
    name: Annotated[str, msgspec.Meta(max_length=255)] = ""
    expires: str | None = None
    """A time as in RFC 3339."""

    create_buckets: bool = False
    email: Annotated[str, msgspec.Meta(max_length=255)] = ""


class _NewRight(msgspec.Struct, forbid_unknown_fields=True):
    right: RightName
    prefix: str | None = None


class _NewLink(msgspec.Struct, forbid_unknown_fields=True):
    bucket: str
    key: str
    version: str | None = None
    """The id of a sibling. None for the file as it is when the link is used."""

    method: str = "GET"
    seconds: Annotated[int, _LINK_SECONDS] = 3600


class KeysApi:
    """The routes for keys, rights and links. `wall_clock()` returns seconds since the epoch."""

    app = ApiRoutes()

    def __init__(
        self, keys: AccessKeys, coordinator: Coordinator, wall_clock: Callable[[], float]
    ) -> None:
        self._keys, self._coordinator, self._wall_clock = keys, coordinator, wall_clock

    @app.route("/v1/keys", methods=["POST"])
    async def make(self, request: Request) -> Answer:
        wanted = await read_json(request, _NewKey)
        expires = None if wanted.expires is None else _time_ms(wanted.expires)
        made = await self._keys.make(
            wanted.name, expires, create_buckets=wanted.create_buckets, email=wanted.email
        )
        request.audit_note = AuditNote(target=made.id, is_change=True)
        content = {"id": made.id, "secret": made.secret, **self.describe(made.id)}
        return json_answer(content, 201, [(b"Cache-Control", b"no-store")])

    @app.route("/v1/keys", methods=["GET"])
    def listed(self, request: Request) -> Answer:
        read_query(request, NO_PARAMETERS)
        keys = self._keys.table.keys
        ordered = sorted(keys, key=lambda key_id: (keys[key_id].name, key_id))
        return json_answer({"keys": [self.describe(key_id) for key_id in ordered]})

    @app.route("/v1/keys/<key_id>", methods=["DELETE"])
    async def revoke(self, request: Request, key_id: str) -> Answer:
        read_query(request, NO_PARAMETERS)
        refuse_unheeded(request.head.fields)
        name = decode_path(key_id.encode())
        revoked = await self._keys.revoke(
            name, attempt=read_attempt(request), left=request.has_client_left
        )
        return json_answer({"id": name, **attrs.asdict(revoked)})

    @app.route("/v1/buckets/<bucket>/keys", methods=["GET"])
    async def holders(self, request: Request, bucket: str) -> Answer:
        read_query(request, NO_PARAMETERS)
        found = await self._coordinator.find_bucket(decode_bucket(bucket))
        rights = [
            {"key": right.key_id, "right": right.right, "prefix": right.prefix or None}
            for right in self._keys.table.rights(found.bucket_id)
        ]
        return json_answer({"owner": self._keys.table.owner_of(found) or None, "rights": rights})

    @app.route("/v1/buckets/<bucket>/keys/<key_id>", methods=["PUT"])
    async def allow(self, request: Request, bucket: str, key_id: str) -> Answer:
        found = await self._coordinator.find_bucket(decode_bucket(bucket))
        wanted = await read_json(request, _NewRight)
        prefix = wanted.prefix or ""
        if len(prefix.encode()) > PREFIX_BYTES_MAX or "\0" in prefix:
            raise _bad(f"A prefix has at most {PREFIX_BYTES_MAX} bytes and no NUL character.")
        if wanted.right == "owner" and prefix:
            raise _bad("An owner owns the whole bucket, so this right takes no prefix.")
        holder = decode_path(key_id.encode())
        target = f"{wanted.right} in {found.name}/{prefix} for {holder}"
        request.audit_note = AuditNote(target=target, is_change=True)
        await self._keys.allow(
            Right(found.bucket_id, holder, wanted.right, prefix),
            attempt=read_attempt(request),
            left=request.has_client_left,
        )
        return json_answer({"key": holder, "right": wanted.right, "prefix": prefix or None})

    @app.route("/v1/buckets/<bucket>/keys/<key_id>", methods=["DELETE"])
    async def disallow(self, request: Request, bucket: str, key_id: str) -> Answer:
        given = read_query(request, frozenset(("right", "prefix")))
        refuse_unheeded(request.head.fields)
        if given.get("right", "read") not in RIGHTS:
            raise _bad(f"right must be one of {', '.join(RIGHTS)}.")
        found = await self._coordinator.find_bucket(decode_bucket(bucket))
        for right in self._keys.table.rights(found.bucket_id, decode_path(key_id.encode())):
            wanted = given.get("right", right.right), given.get("prefix", right.prefix)
            if wanted == (right.right, right.prefix):
                await self._keys.disallow(
                    right, attempt=read_attempt(request), left=request.has_client_left
                )
        return Answer(204, [])

    @app.route("/v1/links", methods=["POST"])
    async def link(self, request: Request) -> Answer:
        wanted = await read_json(request, _NewLink)
        bucket, key = check_bucket(wanted.bucket), check_key(wanted.key)
        if wanted.method not in ("GET", "PUT"):
            raise _bad("method must be GET or PUT.")
        host = request.head.fields.get(b"host", b"")
        path = f"/v1/buckets/{encode_segment(bucket)}/objects/{encode_key(key)}".encode()
        if wanted.version is not None and wanted.method != "GET":
            raise _bad("version is only for the method GET.")
        query = [] if wanted.version is None else [(b"version", wanted.version.encode())]
        url = (b"https://" if request.isSecure() else b"http://") + host + path
        if request.access.is_limited:
            if wanted.method == "PUT":
                await request.access.look_at_file(bucket, key)
            request.access.require("read" if wanted.method == "GET" else "write", bucket, key)
            key_id, now = request.access.key_id, self._wall_clock()
            if not key_id:
                raise AccessDenied("access_denied", "Only an access key can sign a link.")
            secret = self._keys.secret_of(key_id, now)
            method = wanted.method.encode()
            seconds = wanted.seconds
            url += b"?" + make_link(method, path, host, key_id, secret, now, seconds, query)
            until: str | None = timestamp(int((now + wanted.seconds) * 1000))
        else:
            until = None  # Everybody may do everything, so the link needs no signature.
            url += b"?" + urlencode(query).encode() if query else b""
        return json_answer({"url": url.decode("latin-1"), "method": wanted.method, "until": until})

    def describe(self, key_id: str) -> dict[str, Any]:
        """Return a key and its rights, as they are told to clients."""
        key, buckets = self._keys.table.keys[key_id], self._keys.buckets.buckets.by_id
        rights = [
            {"bucket": bucket.name, "right": "owner", "prefix": None}
            for bucket in buckets.values()
            if self._keys.table.owner_of(bucket) == key_id
        ]
        rights += [
            {"bucket": buckets[r.bucket_id].name, "right": r.right, "prefix": r.prefix or None}
            for r in self._keys.table.rights(key_id=key_id)
            if r.bucket_id in buckets
        ]
        return {
            "id": key_id,
            "name": key.name,
            "expires": None if key.expires_ms is None else timestamp(key.expires_ms),
            "create_buckets": key.create_buckets,
            "email": key.email or None,
            "rights": rights,
        }


def _time_ms(text: str) -> int:
    try:
        return int(msgspec.convert(text, _Moment).timestamp() * 1000)
    except (msgspec.ValidationError, OverflowError):
        raise _bad("expires must be a time with a zone, such as 2027-01-31T12:00:00Z.") from None


def _bad(detail: str) -> BadRequest:
    return BadRequest("bad_parameter", detail)
