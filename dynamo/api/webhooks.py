"""Webhooks, and the rules by which buckets use them."""

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..text.values import SECONDS
from .route import Body, route


class NewWebhookJson(Body):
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


class WebhooksJson(msgspec.Struct):
    """All webhooks that this node knows, by name."""

    webhooks: list[WebhookJson]


class NewRuleJson(Body):
    """A notification rule. It replaces any rule with the same webhook, prefix and suffix."""

    webhook: str
    """The name of a registered webhook."""

    prefix: str = ""
    suffix: str = ""

    events: Annotated[list[Literal["created", "deleted"]], Meta(min_length=1)] | None = None
    """The event types to send. Defaults to both."""


class RuleJson(msgspec.Struct):
    """A bucket notification rule."""

    webhook: str

    address: str | None
    """The URL without its path and query. null if this node knows no such webhook."""

    prefix: str
    suffix: str

    events: tuple[str, ...]
    """S3 event names, such as `s3:ObjectCreated:*`."""


class RulesJson(msgspec.Struct):
    """A bucket's notification rules."""

    rules: list[RuleJson]

    allowed: list[str]
    """The names of the webhooks that the bucket may use."""


@route("GET", "/v1/buckets/<bucket>/webhooks")
def list_webhook_rules(bucket: str) -> RulesJson:
    """List a bucket's notification rules."""


@route("POST", "/v1/buckets/<bucket>/webhooks")
def add_webhook_rule(bucket: str, body: NewRuleJson) -> RulesJson:
    """Add a notification rule. A new webhook receives all changes made after the response."""


@route(
    "DELETE",
    "/v1/buckets/<bucket>/webhooks/<name>",
    "The bucket's rules for this webhook were removed.",
)
def remove_webhook_rules(bucket: str, name: str) -> None:
    """Remove a bucket's rules for a webhook, and discard its pending events.

    A webhook restricted to this bucket is deleted too.
    """


@route("GET", "/v1/webhooks")
def list_webhooks() -> WebhooksJson:
    """List the webhooks to which buckets may send their events."""


@route("POST", "/v1/webhooks")
def post_webhook(body: NewWebhookJson) -> WebhookJson:
    """Register a webhook with a name derived from `url` and `only_for`."""


@route("PUT", "/v1/webhooks/<name>")
def put_webhook(name: str, body: NewWebhookJson) -> WebhookJson:
    """Register or update a webhook. Pending events go to the new URL."""


@route("DELETE", "/v1/webhooks/<name>", "The webhook was deleted.")
def delete_webhook(name: str) -> None:
    """Delete a webhook. Events of buckets that still reference it remain pending."""
