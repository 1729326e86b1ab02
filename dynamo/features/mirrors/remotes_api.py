"""Admin-only REST routes for remotes, the S3 endpoints that mirrors may replicate to."""

import re

import attrs
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from dynamo.api import mirrors as api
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
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_bucket, check_prefix
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve
from dynamo.text.keys import StoreKey
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url

BODY_BYTES_MAX = 32 * 1024

REMOTE_FAILED = OperationRefused(
    "remote_failed", "The remote store is unreachable or rejected the request."
)

_NAME_PARAMETER: ParameterTypes = {"name": documented(str, "The name of a remote.")}


@attrs.define(eq=False, repr=False)
class RemotesApi:
    mirrors: Mirrors

    app = ApiRoutes()

    @serve(app, api.list_remotes)
    @describe("Mirrors", balancing="repeat")
    def list_remotes(self, request: Request) -> api.Remotes:
        remotes = self.mirrors.remotes.all()
        return api.Remotes([_describe_remote(*named_remote) for named_remote in remotes.items()])

    @serve(app, api.put_remote, json_up_to(BODY_BYTES_MAX))
    @describe(
        "Mirrors", balancing="once", path=_NAME_PARAMETER, errors=(NoSuchBucket, REMOTE_FAILED)
    )
    async def put_remote(self, request: Request, name: str, body: api.NewRemote) -> api.RemoteJson:
        return await self._store_remote(request, check_remote_name(name), body)

    @serve(app, api.post_remote, json_up_to(BODY_BYTES_MAX))
    @describe("Mirrors", balancing="once", errors=(NoSuchBucket, REMOTE_FAILED))
    async def post_remote(self, request: Request, body: api.NewRemote) -> api.RemoteJson:
        return await self._store_remote(
            request, make_target_name(body.url, body.only_for or ""), body
        )

    async def _store_remote(
        self, request: Request, name: str, params: api.NewRemote
    ) -> api.RemoteJson:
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
        return _describe_remote(name, remote)

    @serve(app, api.delete_remote)
    @describe("Mirrors", balancing="once", path=_NAME_PARAMETER)
    async def delete_remote(self, request: Request, name: str) -> None:
        name = check_remote_name(name)
        self._record_change(request, name, None)
        await self.mirrors.remotes.remove(name)

    def _record_change(self, request: Request, name: str, new: Remote | None) -> None:
        old_value, new_value = (
            None if remote is None else _describe_remote(name, remote)
            for remote in (self.mirrors.remotes.all().get(name), new)
        )
        request.record_change(SettingChange(f"remote {name}", old_value, new_value))

    async def _make_remote(self, params: api.NewRemote, existing_remote: Remote | None) -> Remote:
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


def _describe_remote(name: str, remote: Remote) -> api.RemoteJson:
    return api.RemoteJson(
        name=name,
        url=remote.url,
        region=remote.region,
        key_id=remote.key_id or None,
        bytes_per_second=remote.bytes_per_s or None,
        only_for=remote.only_for or None,
    )
