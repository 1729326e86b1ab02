"""Admin-only REST routes for remotes, the S3 endpoints that mirrors may replicate to."""

import re
from typing import Annotated

import attrs
import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from dynamo.errors import NoSuchBucket, OperationRefused
from dynamo.features.deliveries.rules.names import make_target_name
from dynamo.features.mirrors.rules.configuration import (
    Remote,
    bad_mirror,
    check_remote_name,
    check_target_bucket,
)
from dynamo.features.mirrors.service import Mirrors
from dynamo.http.certificates import read_authorities
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_bucket, check_prefix
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.keys import StoreKey
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url
from dynamo.text.values import RATE

BODY_BYTES_MAX = 32 * 1024
RATE_MIN = 10_000
"""Lowest bandwidth limit, in bytes per second. Slower requests would time out."""

REMOTE_FAILED = OperationRefused(
    "remote_failed", "The remote store is unreachable or rejected the request."
)

_NAME_PARAMETER: ParameterTypes = {"name": documented(str, "The name of a remote.")}


class _NewRemote(msgspec.Struct, forbid_unknown_fields=True):
    """A remote S3 store. When updating a remote, omitted fields are unchanged."""

    url: Annotated[str, Meta(max_length=1000)]
    """The S3 endpoint URL, without a path."""

    key_id: Annotated[str, Meta(max_length=255)] | UnsetType = UNSET
    """The access key id, or "" for anonymous access."""

    secret: str = ""
    session_token: str = ""
    """The session token, for temporary credentials."""

    region: str | UnsetType = UNSET
    """The signing region. Defaults to us-east-1."""

    ca: str | UnsetType = UNSET
    """CA certificates in PEM format, or "" for the system trust store."""

    bytes_per_second: Annotated[int, RATE, Meta(ge=RATE_MIN, le=10**15)] | UnsetType | None = UNSET
    """Bandwidth limit per mirror, or null for no limit."""

    only_for: str | None = None
    """Restricts the remote to one mirror, as `SOURCE_BUCKET/TARGET_BUCKET`. Access is tested
    first."""

    prefix: str = ""
    """The key prefix used to test access."""


class RemoteJson(msgspec.Struct):
    """A remote, without its secret."""

    name: str
    url: str
    region: str
    key_id: str | None
    bytes_per_second: int | None
    only_for: str | None


class _Remotes(msgspec.Struct):
    """All remotes, by name."""

    remotes: list[RemoteJson]


@attrs.define(eq=False, repr=False)
class RemotesApi:
    mirrors: Mirrors

    app = ApiRoutes()

    @app.route("/v1/remotes", methods=["GET"])
    @describe("Mirrors", balancing="repeat", responses={200: _Remotes})
    def list_remotes(self, request: Request) -> HttpResponse:
        """List the remotes that mirrors can replicate to."""
        read_query(request, NO_PARAMETERS)
        remotes = self.mirrors.remotes.all()
        return json_response(
            _Remotes([_describe_remote(*named_remote) for named_remote in remotes.items()])
        )

    @app.route("/v1/remotes/<name>", methods=["PUT"])
    @describe(
        "Mirrors",
        balancing="once",
        path=_NAME_PARAMETER,
        body=_NewRemote,
        responses={200: RemoteJson},
        errors=(NoSuchBucket, REMOTE_FAILED),
    )
    async def put_remote(self, request: Request, name: str) -> HttpResponse:
        """Create or update a remote."""
        params = await read_json(request, _NewRemote, BODY_BYTES_MAX)
        return await self._store_remote(request, check_remote_name(name), params)

    @app.route("/v1/remotes", methods=["POST"])
    @describe(
        "Mirrors",
        balancing="once",
        body=_NewRemote,
        responses={200: RemoteJson},
        errors=(NoSuchBucket, REMOTE_FAILED),
    )
    async def post_remote(self, request: Request) -> HttpResponse:
        """Create a remote with a name derived from `url` and `only_for`."""
        params = await read_json(request, _NewRemote, BODY_BYTES_MAX)
        return await self._store_remote(
            request, make_target_name(params.url, params.only_for or ""), params
        )

    async def _store_remote(self, request: Request, name: str, params: _NewRemote) -> HttpResponse:
        mirrors = self.mirrors
        existing_remote = mirrors.remotes.all().get(name)
        remote = await self._make_remote(params, existing_remote)
        if params.only_for is not None:
            bucket, _, target_bucket = params.only_for.partition("/")
            source = await mirrors.coordinator.find_bucket(check_bucket(bucket))
            remote = replace(remote, only_for=params.only_for, bucket_id=source.bucket_id)
            route = name, check_target_bucket(target_bucket), check_prefix(params.prefix)
            await mirrors.probe_route(source, route, remote)
        self._record_change(request, name, remote)
        await mirrors.remotes.store(name, remote)
        return json_response(_describe_remote(name, remote))

    @app.route("/v1/remotes/<name>", methods=["DELETE"])
    @describe(
        "Mirrors",
        balancing="once",
        path=_NAME_PARAMETER,
        responses={204: ResponseSpec(description="The remote was removed.")},
    )
    async def delete_remote(self, request: Request, name: str) -> HttpResponse:
        """Delete a remote and its credentials. Its mirrors stop, and replicated files are kept."""
        read_query(request, NO_PARAMETERS)
        name = check_remote_name(name)
        self._record_change(request, name, None)
        await self.mirrors.remotes.remove(name)
        return HttpResponse(204, [])

    def _record_change(self, request: Request, name: str, new: Remote | None) -> None:
        old_value, new_value = (
            None if remote is None else _describe_remote(name, remote)
            for remote in (self.mirrors.remotes.all().get(name), new)
        )
        request.record_change(SettingChange(f"remote {name}", old_value, new_value))

    async def _make_remote(self, params: _NewRemote, existing_remote: Remote | None) -> Remote:
        """Validate the request, and return a new remote or an updated copy of `existing_remote`."""
        try:
            url = parse_url(params.url)
        except ValueError as error:
            raise bad_mirror(f"The URL {error}.") from None
        if url.path != "/":
            raise bad_mirror(
                "The URL of a remote must not have a path. Specify the target bucket in the mirror."
            )
        ca = params.ca
        try:
            if ca:
                ca = read_certificates(ca.encode())
                read_authorities(ca)
        except ValueError as error:
            raise bad_mirror(f"ca {error}.") from None
        old_remote = existing_remote or Remote(url=url.origin)
        remote = replace(
            old_remote,
            url=url.origin,
            region=_value_or(params.region, old_remote.region),
            ca=_value_or(ca, old_remote.ca),
            bytes_per_s=_value_or(params.bytes_per_second, old_remote.bytes_per_s) or 0,
        )
        if not re.fullmatch(r"[\w-]{1,64}", remote.region, re.ASCII):
            raise bad_mirror(
                "A region may contain only letters, digits and hyphens, as in eu-west-1."
            )
        if params.key_id is UNSET and not (params.secret or params.session_token):
            if old_remote.key_id and old_remote.url != remote.url:
                raise bad_mirror("The stored key is not reused for a new URL. Give the key again.")
            return remote
        key_id = _value_or(params.key_id, "")
        _check_key(StoreKey(key_id, params.secret, params.session_token))
        remote = replace(remote, key_id=key_id, secret=b"")
        return await self.mirrors.remotes.with_secret(remote, params.secret, params.session_token)


def _check_key(key: StoreKey) -> None:
    """Raise `BadRequest` unless the credentials are empty or usable for signing."""
    if any(key) and not (key.id and key.secret):
        raise bad_mirror("An access key requires both key_id and secret.")
    if "," in key.id or not key.id.isprintable():
        raise bad_mirror("key_id must not contain a comma or a control character.")
    if "\0" in key.secret or not re.fullmatch("[!-~]*", key.session_token):
        raise bad_mirror("secret or session_token contains an invalid character. Copy it again.")


def _value_or[T](value: T | UnsetType, default: T) -> T:
    return default if value is UNSET else value


def _describe_remote(name: str, remote: Remote) -> RemoteJson:
    return RemoteJson(
        name=name,
        url=remote.url,
        region=remote.region,
        key_id=remote.key_id or None,
        bytes_per_second=remote.bytes_per_s or None,
        only_for=remote.only_for or None,
    )
