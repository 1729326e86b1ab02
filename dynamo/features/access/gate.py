"""The authorization hook, which checks each request against its client's permissions."""

from collections.abc import Awaitable, Mapping
from contextlib import suppress

import attrs
from msgspec.structs import replace

from dynamo.errors import AccessDenied, DynamoError, NoSuchBucket
from dynamo.features.access.authorizer import AuthorizationSources
from dynamo.features.access.credentials import NOBODY, Credentials, Principal, SessionEnded
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from dynamo.features.access.key_limits import KeyLimits
from dynamo.features.access.private_responses import mark_private
from dynamo.features.access.proxies import ProxyProblemSource
from dynamo.features.access.refusals import denial_error
from dynamo.features.access.request_values import read_rest_arguments
from dynamo.features.access.rules.action_names import ACTION_CLASSES
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.signature_v4 import ClientSignature
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.storage.bucket_table import BucketTable

_BASIC_CHALLENGE = (b"WWW-Authenticate", b'Basic realm="dynamo", charset="UTF-8"')

_BODY_ACTIONS = ("PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold")
"""Actions whose arguments are in the body. Their routes decide once they have read it."""


@attrs.define(eq=False, repr=False)
class AccessGate:
    """Implements `dynamo.http.gate.Gate` for `access: keys`. The S3 port calls `identify`."""

    credentials: Credentials
    buckets: BucketTable
    view: ClusterView
    limits: KeyLimits
    coordinator: Coordinator
    proxy_problems: ProxyProblemSource
    state: AuthorizationSources = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.state = AuthorizationSources(
            self.credentials, self.buckets, self.coordinator, self.proxy_problems
        )

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        permission = request.description.needs
        if permission == "nothing":
            return None
        if permission == "greeting":
            client = self._identify_or_anonymous(request)
            request.access = EnforcedRequestAccess(self.state, client, request)
            mark_private(request, client)
            return None
        if self.view.check_missed_metadata():
            return self._check_after_sync(request, arguments)
        pending_check = self._check_locally(request, arguments)
        if pending_check is None and "bucket" in arguments:
            bucket = decode_bucket(arguments["bucket"])
            if not self.buckets.get(bucket).exists:
                return self._recheck_with_bucket(bucket, request, arguments)
        return pending_check

    def _identify_or_anonymous(self, request: Request) -> Principal:
        """Authenticate a request, treating an invalid credential as anonymous."""
        try:
            return self.credentials.identify(request)
        except DynamoError:
            return NOBODY

    async def identify(self, request: Request, host_bucket: str, s3_action: str) -> None:
        """Authenticate an S3 request and set `request.access`, or raise `AccessDenied`.

        `host_bucket` is the bucket in a virtual-hosted-style request.
        """
        if self.view.check_missed_metadata():
            await self.view.require_metadata()
        access = self.authenticate(request, host_bucket, s3_action)
        mark_private(request, access.client, is_s3=True)
        access.require_usable_key()

    def authenticate(
        self, request: Request, host_bucket: str | None = None, s3_action: str = ""
    ) -> EnforcedRequestAccess:
        """Authenticate a request and set `request.access`, which is anonymous on failure."""
        admitted_client = NOBODY
        ended_session = None
        try:
            client = self.credentials.identify(request, host_bucket)
            self.limits.charge(request, client)
            admitted_client = client
        except SessionEnded as error:
            ended_session = error.session
            raise
        finally:
            request.access = access = EnforcedRequestAccess(
                self.state, admitted_client, request, s3_action
            )
            if ended_session is not None:
                access.attribute_to_holder(ended_session)
        return access

    async def _check_after_sync(self, request: Request, arguments: Mapping[str, str]) -> None:
        # An operator must be able to diagnose failing connections.
        is_operator = self._identify_or_anonymous(request).kind in ("admin", "metrics")
        await self.view.require_metadata(needs_tcp=is_operator)
        if (pending_check := self._check_locally(request, arguments)) is not None:
            await pending_check
        elif "bucket" in arguments:
            bucket = decode_bucket(arguments["bucket"])
            await self._recheck_with_bucket(bucket, request, arguments)

    async def _recheck_with_bucket(
        self, bucket: str, request: Request, arguments: Mapping[str, str]
    ) -> None:
        """Fetch a locally unknown bucket from other nodes, and authorize the request again."""
        with suppress(NoSuchBucket):
            await self.credentials.keys.buckets.find(bucket)
            if (pending_check := self._check_locally(request, arguments)) is not None:
                await pending_check

    def _check_locally(
        self, request: Request, arguments: Mapping[str, str]
    ) -> Awaitable[None] | None:
        """Authorize a request from local state. Return an awaitable if it needs a cluster read."""
        try:
            access = self.authenticate(request)
            mark_private(request, access.client)
            pending_check = self._check_permission(access, request, arguments)
        except AccessDenied as error:
            _add_basic_challenge(request, error)
            raise
        return None if pending_check is None else _finish_check(request, pending_check)

    def _check_permission(
        self, access: EnforcedRequestAccess, request: Request, arguments: Mapping[str, str]
    ) -> Awaitable[None] | None:
        permission = request.description.needs
        client = access.client
        if permission != "identity":
            access.require_usable_key()
        if request.description.needs_signed_body and isinstance(client.signature, ClientSignature):
            client.signature.require_body_of_signer()
        if permission in ACTION_CLASSES or permission in ACTIONS:
            return _authorize_route_action(access, request, arguments)
        if permission == "own bucket":
            access.require("ManageGrants", bucket := decode_bucket(arguments["bucket"]))
            if request.method == b"PUT":
                access.require("ShareBucket", bucket)
        elif permission == "see bucket":
            if self.buckets.get(bucket := decode_bucket(arguments["bucket"])).exists:
                access.require("DescribeBucket", bucket)
        elif permission == "make bucket":
            access.require_create_bucket(decode_bucket(arguments["bucket"]))
        elif permission == "metrics":
            if client.kind not in ("admin", "metrics"):
                raise denial_error(
                    client, "read the metrics", "the admin token or the metrics token"
                )
        elif permission in ("any key", "signer"):
            if client.kind not in ("key", "admin"):
                raise denial_error(client, "do this")
            if permission == "any key" and "bucket" not in arguments:
                access.require_list_buckets()
        elif permission == "observe":
            access.require_observer()
        elif permission == "admin":
            if client.kind != "admin":
                raise denial_error(client, "do this", "the admin token")
        elif permission not in ("handler", "identity"):
            raise ValueError(f"{permission!r} is not a requirement that a route can declare.")
        return None


def _authorize_route_action(
    access: EnforcedRequestAccess, request: Request, variables: Mapping[str, str]
) -> Awaitable[None] | None:
    """Authorize a route's action on the bucket, prefix or file in its URL."""
    action = request.description.needs
    if action == "read" and not variables["key"]:
        action = "list"  # `/v1/buckets/{bucket}/objects/` lists files too.
    bucket = decode_bucket(variables["bucket"])
    is_file = "key" in variables and action != "list"
    arguments = read_rest_arguments(request, is_listing=action == "list")
    key = decode_key(variables["key"]) if is_file else arguments.prefix or ""
    if request.description.lists_one_folder:
        arguments = replace(arguments, prefix=key, delimiter="/")
    access.set_arguments(arguments)
    return access.admit(action, bucket, key, "unread" if action in _BODY_ACTIONS else "one")


async def _finish_check(request: Request, pending_check: Awaitable[None]) -> None:
    try:
        await pending_check
    except AccessDenied as error:
        _add_basic_challenge(request, error)
        raise


def _add_basic_challenge(request: Request, error: AccessDenied) -> None:
    """Use status 401 where new credentials may help, because only then do browsers prompt."""
    if error.code != "access_denied" and request.description.is_for_browsers:
        error.http_status = 401
        error.http_headers = (_BASIC_CHALLENGE,)
