"""Admin-only REST routes for registering webhooks."""

import re
from typing import Annotated

import attrs
import msgspec
from msgspec import UNSET, Meta, UnsetType

from dynamo.config.schema import Webhook
from dynamo.config.webhooks import NAME
from dynamo.errors import BadRequest, NoSuchBucket
from dynamo.features.deliveries.rules.names import make_target_name
from dynamo.features.webhooks.registry import AllowedWebhook, WebhookRegistry
from dynamo.http.certificates import read_authorities
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.names import check_bucket, decode_path
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url
from dynamo.text.values import SECONDS

BODY_BYTES_MAX = 32 * 1024

WEBHOOK_NAME: ParameterTypes = {"name": documented(str, "The name of a webhook.")}


class _NewWebhookJson(msgspec.Struct, forbid_unknown_fields=True):
    """A webhook endpoint. When updating a webhook, omitted fields are unchanged."""

    url: Annotated[str, Meta(max_length=2000)]

    token: str | UnsetType = UNSET
    """The token sent in the `Authorization` header, or "" for none."""

    secret: str | UnsetType = UNSET
    """The HMAC key that signs each request, or "" for none."""

    ca: str | UnsetType = UNSET
    """CA certificates in PEM format, or "" for the system trust store."""

    records_per_request: Annotated[int, Meta(ge=1, le=1000)] | UnsetType = UNSET
    requests_at_once: Annotated[int, Meta(ge=1, le=256)] | UnsetType = UNSET
    timeout: Annotated[float, Meta(ge=1, le=3600), SECONDS] | UnsetType = UNSET

    only_for: str | None = None
    """The only bucket that may use the webhook."""


class WebhookJson(msgspec.Struct):
    """A webhook, without its secrets."""

    name: str

    address: str
    """The URL without its path and query."""

    only_for: str | None
    """The only bucket that may use the webhook ("" if deleted), or null for all buckets."""

    configured: bool
    """True if the webhook is defined in this node's configuration."""


class _WebhooksJson(msgspec.Struct):
    """All webhooks that this node knows, by name."""

    webhooks: list[WebhookJson]


@attrs.define(eq=False, repr=False)
class WebhooksApi:
    registry: WebhookRegistry
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/webhooks", methods=["GET"])
    @describe("Changes", balancing="repeat", responses={200: _WebhooksJson})
    def list_webhooks(self, request: Request) -> HttpResponse:
        """List the webhooks to which buckets may send their events."""
        read_query(request, NO_PARAMETERS)
        webhooks = sorted(self.registry.all().items())
        return json_response(
            _WebhooksJson([self._describe_webhook(*named_webhook) for named_webhook in webhooks])
        )

    @app.route("/v1/webhooks", methods=["POST"])
    @describe(
        "Changes",
        balancing="once",
        body=_NewWebhookJson,
        responses={200: WebhookJson},
        errors=(NoSuchBucket,),
    )
    async def post_webhook(self, request: Request) -> HttpResponse:
        """Register a webhook with a name derived from `url` and `only_for`."""
        params = await read_json(request, _NewWebhookJson, BODY_BYTES_MAX)
        return await self._store_webhook(
            request, make_target_name(params.url, params.only_for or ""), params
        )

    @app.route("/v1/webhooks/<name>", methods=["PUT"])
    @describe(
        "Changes",
        balancing="once",
        path=WEBHOOK_NAME,
        body=_NewWebhookJson,
        responses={200: WebhookJson},
        errors=(NoSuchBucket,),
    )
    async def put_webhook(self, request: Request, name: str) -> HttpResponse:
        """Register or update a webhook. Pending events go to the new URL."""
        params = await read_json(request, _NewWebhookJson, BODY_BYTES_MAX)
        return await self._store_webhook(request, decode_path(name.encode()), params)

    @app.route("/v1/webhooks/<name>", methods=["DELETE"])
    @describe(
        "Changes",
        balancing="once",
        path=WEBHOOK_NAME,
        responses={204: ResponseSpec(description="The webhook was deleted.")},
    )
    async def delete_webhook(self, request: Request, name: str) -> HttpResponse:
        """Delete a webhook. Events of buckets that still reference it remain pending."""
        read_query(request, NO_PARAMETERS)
        name = self._check_name(decode_path(name.encode()))
        self._record_change(request, name, None)
        await self.registry.remove(name)
        return HttpResponse(204, [])

    def _check_name(self, name: str) -> str:
        if not NAME.fullmatch(name):
            raise bad_webhook("A webhook name can have up to 64 letters, digits, '_', '.' and '-'.")
        if name in self.registry.configured:
            raise bad_webhook(
                f"{name} is defined under events.webhooks in the configuration file. Change it "
                "there."
            )
        return name

    async def _store_webhook(
        self, request: Request, name: str, params: _NewWebhookJson
    ) -> HttpResponse:
        existing = self.registry.all().get(self._check_name(name))
        bucket_id = existing.bucket_id if existing else b""
        if params.only_for is not None:
            bucket = await self.coordinator.find_bucket(check_bucket(params.only_for))
            bucket_id = bucket.bucket_id
        registration = AllowedWebhook(
            _make_webhook(params, existing.webhook if existing else None), bucket_id
        )
        self._record_change(request, name, registration)
        await self.registry.store(name, registration)
        return json_response(self._describe_webhook(name, registration))

    def _record_change(self, request: Request, name: str, new: AllowedWebhook | None) -> None:
        old_value, new_value = (
            None if registration is None else self._describe_webhook(name, registration)
            for registration in (self.registry.all().get(name), new)
        )
        request.record_change(SettingChange(f"webhook {name}", old_value, new_value))

    def _describe_webhook(self, name: str, registration: AllowedWebhook) -> WebhookJson:
        bucket = self.coordinator.buckets.table.live.get(registration.bucket_id)
        only_for = bucket.name if bucket else "" if registration.bucket_id else None
        address = parse_url(registration.webhook.url).origin
        return WebhookJson(name, address, only_for, name in self.registry.configured)


def _make_webhook(params: _NewWebhookJson, existing: Webhook | None) -> Webhook:
    """Validate the request, and return a new webhook or an updated copy of `existing`."""
    try:
        origin = parse_url(params.url).origin
    except ValueError as error:
        raise bad_webhook(f"The URL {error}.") from None
    fields = {
        name: value for name, value in msgspec.structs.asdict(params).items() if value is not UNSET
    }
    del fields["only_for"]
    try:
        if params.ca:
            fields["ca"] = read_certificates(params.ca.encode())
            read_authorities(fields["ca"])
    except ValueError as error:
        raise bad_webhook(f"ca {error}.") from None
    for field in ("token", "secret"):
        if not re.fullmatch("[ -~]*", fields.get(field, "")):
            raise bad_webhook(f"The {field} may contain only printable ASCII characters.")
    if (
        existing
        and existing.token
        and params.token is UNSET
        and parse_url(existing.url).origin != origin
    ):
        raise bad_webhook("The stored token is not reused for a new address. Give the token again.")
    return msgspec.structs.replace(existing or Webhook(url=params.url), **fields)


def bad_webhook(detail: str) -> BadRequest:
    return BadRequest("bad_webhook", detail)
