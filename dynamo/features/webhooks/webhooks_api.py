"""Admin-only REST routes for registering webhooks."""

import re

import attrs
import msgspec
from msgspec import UNSET

from dynamo.api import webhooks as api
from dynamo.config.schema import Webhook
from dynamo.config.webhooks import NAME
from dynamo.errors import BadRequest, NoSuchBucket
from dynamo.features.deliveries.rules.names import make_target_name
from dynamo.features.webhooks.registry import AllowedWebhook, WebhookRegistry
from dynamo.http.certificates import read_authorities
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.names import check_bucket, decode_path
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url

BODY_BYTES_MAX = 32 * 1024

WEBHOOK_NAME: ParameterTypes = {"name": documented(str, "The name of a webhook.")}


@attrs.define(eq=False, repr=False)
class WebhooksApi:
    registry: WebhookRegistry
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.list_webhooks)
    @describe("Changes", balancing="repeat")
    def list_webhooks(self, request: Request) -> api.WebhooksJson:
        webhooks = sorted(self.registry.all().items())
        return api.WebhooksJson(
            [self._describe_webhook(*named_webhook) for named_webhook in webhooks]
        )

    @serve(app, api.post_webhook, json_up_to(BODY_BYTES_MAX))
    @describe("Changes", balancing="once", errors=(NoSuchBucket,))
    async def post_webhook(self, request: Request, body: api.NewWebhookJson) -> api.WebhookJson:
        return await self._store_webhook(
            request, make_target_name(body.url, body.only_for or ""), body
        )

    @serve(app, api.put_webhook, json_up_to(BODY_BYTES_MAX))
    @describe("Changes", balancing="once", path=WEBHOOK_NAME, errors=(NoSuchBucket,))
    async def put_webhook(
        self, request: Request, name: str, body: api.NewWebhookJson
    ) -> api.WebhookJson:
        return await self._store_webhook(request, decode_path(name.encode()), body)

    @serve(app, api.delete_webhook)
    @describe("Changes", balancing="once", path=WEBHOOK_NAME)
    async def delete_webhook(self, request: Request, name: str) -> None:
        name = self._check_name(decode_path(name.encode()))
        self._record_change(request, name, None)
        await self.registry.remove(name)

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
        self, request: Request, name: str, params: api.NewWebhookJson
    ) -> api.WebhookJson:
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
        return self._describe_webhook(name, registration)

    def _record_change(self, request: Request, name: str, new: AllowedWebhook | None) -> None:
        old_value, new_value = (
            None if registration is None else self._describe_webhook(name, registration)
            for registration in (self.registry.all().get(name), new)
        )
        request.record_change(SettingChange(f"webhook {name}", old_value, new_value))

    def _describe_webhook(self, name: str, registration: AllowedWebhook) -> api.WebhookJson:
        bucket = self.coordinator.buckets.table.live.get(registration.bucket_id)
        only_for = bucket.name if bucket else "" if registration.bucket_id else None
        address = parse_url(registration.webhook.url).origin
        return api.WebhookJson(name, address, only_for, name in self.registry.configured)


def _make_webhook(params: api.NewWebhookJson, existing: Webhook | None) -> Webhook:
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
