"""REST routes for a bucket's notification rules, equivalent to S3's `?notification`."""

from collections.abc import Callable, Sequence
from urllib.parse import quote, unquote_plus

import attrs

from dynamo.api import webhooks as api
from dynamo.errors import SettingsFull
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.subscriptions import NOTIFICATION
from dynamo.features.webhooks.registry import WebhookRegistry
from dynamo.features.webhooks.rules.notification import (
    RULES_MAX,
    EventRule,
    Notification,
    WebhookStart,
)
from dynamo.features.webhooks.webhooks_api import WEBHOOK_NAME, bad_webhook
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.names import check_prefix, decode_bucket, decode_path
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.serving import serve
from dynamo.text.urls import parse_url

_EVENTS = {"created": "s3:ObjectCreated:*", "deleted": "s3:ObjectRemoved:*"}


@attrs.define(eq=False, repr=False)
class WebhookRulesApi:
    registry: WebhookRegistry
    coordinator: Coordinator
    feed: FeedReader
    random_bytes: Callable[[int], bytes]

    app = ApiRoutes()

    @serve(app, api.list_webhook_rules)
    @describe("Changes", needs="GetBucketNotification", balancing="repeat")
    async def list_webhook_rules(self, request: Request, bucket: str) -> api.RulesJson:
        return self._describe_rules(await self.coordinator.find_bucket(decode_bucket(bucket)))

    @serve(app, api.add_webhook_rule)
    @describe("Changes", needs="PutBucketNotification", balancing="once", errors=(SettingsFull,))
    async def add_webhook_rule(
        self, request: Request, bucket: str, body: api.NewRuleJson
    ) -> api.RulesJson:
        source = await self.coordinator.find_bucket(decode_bucket(bucket))
        if body.webhook not in self.registry.list_allowed(source):
            raise bad_webhook(
                f"There is no webhook {body.webhook[:100]!r} that this bucket may use. Specify "
                "an http:// or https:// URL, or ask an operator to run `dynamo webhook allow`."
            )
        request.audit_note = AuditNote(target=f"{source.name} to {body.webhook}", is_change=True)
        new_rule = EventRule(
            id=self.random_bytes(16).hex(),
            form="Queue",
            arn=f"arn:dynamo:sqs::{body.webhook}:webhook",
            events=tuple(_EVENTS[event] for event in dict.fromkeys(body.events or _EVENTS)),
            prefix=_encode_filter(body.prefix),
            suffix=_encode_filter(body.suffix),
        )

        def edit(rules: Sequence[EventRule]) -> list[EventRule]:
            other_rules = [
                rule for rule in rules if _rule_identity(rule) != _rule_identity(new_rule)
            ]
            if len(other_rules) >= RULES_MAX:
                raise bad_webhook(f"A bucket can have at most {RULES_MAX} notification rules.")
            return [*other_rules, new_rule]

        position = (await self.feed.read(source.name, None)).next
        return self._describe_rules(await self._update_rules(request, source, edit, position))

    @serve(app, api.remove_webhook_rules)
    @describe("Changes", needs="PutBucketNotification", balancing="once", path=WEBHOOK_NAME)
    async def remove_webhook_rules(self, request: Request, bucket: str, name: str) -> None:
        source = await self.coordinator.find_bucket(decode_bucket(bucket))
        name = decode_path(name.encode())
        request.audit_note = AuditNote(target=f"{source.name} to {name}", is_change=True)
        await self._update_rules(
            request, source, lambda rules: [rule for rule in rules if rule.target != name], ""
        )
        webhook = self.registry.all().get(name)
        if webhook is not None and webhook.bucket_id == source.bucket_id:
            await self.registry.remove(name)

    async def _update_rules(
        self,
        request: Request,
        bucket: Bucket,
        edit: Callable[[Sequence[EventRule]], list[EventRule]],
        position: str,
    ) -> Bucket:
        start = WebhookStart(self.random_bytes(4).hex(), position, self.coordinator.wall_ms())

        def edit_document(properties: BucketProperties) -> dict[str, str]:
            notification = Notification.decode(properties.document(NOTIFICATION))
            return {NOTIFICATION: notification.with_rules(edit(notification.rules), start).encode()}

        editor = BucketEditor(self.coordinator, request, bucket.name)
        return await editor.change_documents(edit_document)

    def _describe_rules(self, bucket: Bucket) -> api.RulesJson:
        webhooks = self.registry.all()
        names = self.registry.list_allowed(bucket)
        addresses = {name: parse_url(webhooks[name].webhook.url).origin for name in names}
        rules = [
            api.RuleJson(
                rule.target, addresses.get(rule.target), *_rule_identity(rule)[1:], rule.events
            )
            for rule in Notification.decode(bucket.properties.document(NOTIFICATION)).rules
        ]
        return api.RulesJson(rules, names)


def _encode_filter(text: str) -> str:
    """URL-encode a prefix or suffix filter where S3 requires it."""
    return quote(text) if {*check_prefix(text)} & {*"%+*"} else text


def _rule_identity(rule: EventRule) -> tuple[str, str, str]:
    return rule.target, unquote_plus(rule.prefix), unquote_plus(rule.suffix)
