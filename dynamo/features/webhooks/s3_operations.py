"""S3 bucket notification configuration (`?notification`)."""

import re
from collections.abc import Callable, Collection
from typing import Any
from urllib.parse import unquote_to_bytes
from xml.etree import ElementTree

import attrs

from dynamo.api.limits import KEY_BYTES_MAX
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.subscriptions import NOTIFICATION
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import invalid_argument
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import (
    child_text,
    element,
    parse_xml,
    xml_response,
)
from dynamo.features.webhooks.registry import WebhookRegistry
from dynamo.features.webhooks.rules.notification import (
    EVENTS,
    EXPIRIES,
    MADE_BY,
    RULES_MAX,
    EventRule,
    Notification,
    WebhookStart,
    encode_upload_event,
)
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.metadata import UPLOADED_META
from dynamo.kernel.model.record import Version
from dynamo.text.bucket_kinds import advise_conversion

ID_CHARS_MAX = 255
_BYTES_MAX = 256 * 1024
_ROOT = "NotificationConfiguration"
_FORMS: dict[str, Any] = {
    f"{form}Configuration": form for form in ("Queue", "Topic", "CloudFunction")
}
_ARN = re.compile(r"arn:[\w-]{1,32}:(sqs|sns|lambda):[\w-]{0,32}:[\w.-]{1,64}:webhook", re.ASCII)
_NEVER_SENT = re.compile(
    r"s3:(Object(Accessed|Restore|Tagging|Acl|Transition|Retention|Annotation)|Replication|Scanner"
    r"|Lifecycle\w{1,16}|IntelligentTiering|ReducedRedundancyLostObject|MultipartUpload"
    r"|Bucket(Created|Removed))(:(\*|\w{1,64}))?"
    r"|s3:ObjectCreated:(PutTagging|DeleteTagging|PutRetention|PutLegalHold)"
    r"|s3:ObjectRemoved:(NoOP|DeleteAllVersions)"
)
"""Events of S3 and MinIO that this store does not send. `mc event add` asks for some by default."""


@attrs.frozen
class NotificationOperations:
    """Implements `?notification`, and records which S3 operation created each file."""

    webhooks: WebhookRegistry
    feed: FeedReader

    @property
    def operations(self) -> Operations:
        operations = Operations()
        operations.route("GET /bucket?notification", "GetBucketNotification")(self.get)
        operations.route("PUT /bucket?notification", "PutBucketNotification")(self.put)
        return operations

    async def get(self, store: S3Store, call: S3Call) -> HttpResponse:
        notification = Notification.decode(read_configuration(call, NOTIFICATION))
        return xml_response(_ROOT, map(_rule_xml, notification.rules))

    async def put(self, store: S3Store, call: S3Call) -> HttpResponse:
        """Replace a bucket's rules. A new webhook receives all changes made after the response."""
        call.access.require("configure", call.bucket)
        root = parse_xml(await read_verified_body(store, call, _BYTES_MAX), _ROOT, call)
        rules = read_event_rules(root, store.new_id)
        if call.known_bucket.properties.conflicts != "latest":
            _reject_expiry_only_rules(rules, call.bucket)
        position = ""
        if rules:
            bucket = call.known_bucket
            used_names = Notification.decode(bucket.properties.document(NOTIFICATION)).starts
            require_webhooks(rules, {*self.webhooks.list_allowed(bucket), *used_names})
            position = (await self.feed.read(call.bucket, None)).next
        start = WebhookStart(store.new_id()[:8], position, store.coordinator.wall_ms())

        def edit(properties: BucketProperties) -> dict[str, str]:
            notification = Notification.decode(properties.document(NOTIFICATION))
            return {NOTIFICATION: notification.with_rules(rules, start).encode()}

        await change_configuration(store, call, edit)
        return HttpResponse(200, [])

    def origin_meta(self, call: S3Call, replaced: Version | None) -> dict[str, str]:
        if not call.known_bucket.properties.document(NOTIFICATION):
            return {}
        # Store the operation in the metadata, since the feed cannot otherwise tell it from a PUT.
        meta = {MADE_BY: "Copy" if call.method == "PUT" else "Post"}
        return meta if replaced is None else {UPLOADED_META: encode_upload_event(replaced), **meta}


def read_event_rules(root: ElementTree.Element, new_id: Callable[[], str]) -> list[EventRule]:
    """Parse a `NotificationConfiguration` element. Raise `S3Error` if it is invalid."""
    if len(root) > RULES_MAX:
        raise invalid_argument(f"A bucket can have at most {RULES_MAX} notification rules.")
    rules = [_read_rule(entry, new_id()) for entry in root]
    if len({rule.id for rule in rules}) < len(rules):
        raise invalid_argument("Two rules have the same Id. Ids must be unique.")
    return rules


def require_webhooks(rules: list[EventRule], webhook_names: Collection[str]) -> None:
    for rule in rules:
        if rule.target not in webhook_names:
            raise invalid_argument(
                f"This node has no webhook named {rule.target!r} that this bucket may use. An "
                "operator can create one with `dynamo webhook allow NAME URL`."
            )


def _reject_expiry_only_rules(rules: list[EventRule], bucket: str) -> None:
    """Reject expiration-only rules, since sibling buckets report expirations as deletes."""
    for rule in rules:
        if not any(rule.matches_event(event) for event in EVENTS if event not in EXPIRIES.values()):
            raise invalid_argument(
                "A bucket with siblings reports files that expire as s3:ObjectRemoved:Delete. "
                f"Use that event. {advise_conversion(bucket)}"
            )


def _read_rule(entry: ElementTree.Element, default_id: str) -> EventRule:
    form = _FORMS[entry.tag]
    arn = (child_text(entry, form) or "").strip()
    rule_id = child_text(entry, "Id") or default_id
    if not _ARN.fullmatch(arn):
        raise invalid_argument("The destination must be a webhook: arn:dynamo:sqs::NAME:webhook.")
    if len(rule_id) > ID_CHARS_MAX:
        raise invalid_argument(f"The Id of a rule can have at most {ID_CHARS_MAX} characters.")
    events = tuple(dict.fromkeys((child.text or "").strip() for child in entry.findall("Event")))
    rule = EventRule(id=rule_id, form=form, arn=arn, events=events, **_read_filter(entry))
    supported_events = {
        f"s3:{name}" for event in EVENTS for name in (event, f"{event.partition(':')[0]}:*")
    }
    advice = "Use s3:ObjectCreated:* or s3:ObjectRemoved:*, which includes files that expire."
    for event in events:
        if event not in supported_events and not _NEVER_SENT.fullmatch(event):
            raise invalid_argument(f"{event[:100]!r} is not an event. {advice}")
    if supported_events.isdisjoint(events):
        raise invalid_argument(f"A rule contains no supported event. {advice}")
    return rule


def _read_filter(entry: ElementTree.Element) -> dict[str, str]:
    filters: dict[str, str] = {}
    for filter_rule in entry.findall("Filter/S3Key/FilterRule"):
        name = (child_text(filter_rule, "Name") or "").lower()
        value = child_text(filter_rule, "Value") or ""
        if name not in ("prefix", "suffix") or name in filters:
            raise invalid_argument("A filter can only have one prefix and one suffix.")
        if len(unquote_to_bytes(value)) > KEY_BYTES_MAX:
            raise invalid_argument(f"A {name} can have at most {KEY_BYTES_MAX} bytes.")
        if "*" in value:
            raise invalid_argument(
                f"A {name} does not support wildcards, so this rule would never match. Remove the "
                "*, or write a literal asterisk as %2A."
            )
        filters[name] = value
    return filters


def _rule_xml(rule: EventRule) -> str:
    parts = [element("Id", rule.id), element(rule.form, rule.arn)]
    parts += [element("Event", event) for event in rule.events]
    filters = [
        element("FilterRule", None, element("Name", name), element("Value", value))
        for name, value in (("prefix", rule.prefix), ("suffix", rule.suffix))
        if value
    ]
    if filters:
        parts.append(element("Filter", None, element("S3Key", None, *filters)))
    return element(f"{rule.form}Configuration", None, *parts)
