"""Sends changes to webhooks, as the events of S3."""

from __future__ import annotations

import hmac
from collections.abc import Iterable, Mapping, Sequence
from math import inf

import msgspec

from dynamo.core.delivery.deliveries import Delivery, Kind
from dynamo.core.delivery.s3_events import EventWriter
from dynamo.core.delivery.webhooks import EventRule, Notification, Webhook
from dynamo.core.feed.changes import Change
from dynamo.core.feed.listening import NOTIFICATION
from dynamo.core.versions.bucket import Bucket
from dynamo.delivery.outbound import Outbound, TargetClient
from dynamo.delivery.targets import DeliveryFailed

_OF_ALL_FILES = frozenset((401, 403, 404, 405, 408, 429, 502, 503, 504))
"""Statuses that say more about the receiver than about the event."""


class Webhooks:
    """The webhooks in this node's configuration. This is a `TargetKind`."""

    kind: Kind = "webhook"

    def __init__(self, allowed: Mapping[str, Webhook], outbound: Outbound) -> None:
        self.at_once = {name: each.requests_at_once for name, each in allowed.items()}
        self._allowed = allowed
        self._clients = {
            name: outbound.make_client(each.url, ca=each.ca, timeout_s=each.timeout)
            for name, each in allowed.items()
        }

    def list_deliveries(self, bucket: Bucket) -> Iterable[Delivery]:
        text = bucket.properties.document(NOTIFICATION)
        return Notification.decode(text).list_deliveries() if text else ()

    def make_sender(self, bucket: Bucket, delivery: Delivery) -> WebhookSender:
        writer = EventWriter(bucket, msgspec.json.decode(delivery.rules, type=list[EventRule]))
        return WebhookSender(self._allowed[delivery.target], self._clients[delivery.target], writer)


class WebhookSender:
    """Posts the events of one bucket to one webhook. This is a `ChangeSender`."""

    def __init__(self, webhook: Webhook, client: TargetClient, writer: EventWriter) -> None:
        self.address, self.batch_max = client.url.origin, webhook.records_per_request
        self.alone_above = inf
        self._client, self._writer = client, writer
        self._path, self._secret = client.url.path.encode(), webhook.secret.encode()
        self._headers = {b"Content-Type": b"application/json", b"User-Agent": b"dynamo"}
        if token := webhook.token.encode():
            # A token with a space brings its own scheme, such as `Basic`.
            self._headers[b"Authorization"] = token if b" " in token else b"Bearer " + token

    def is_wanted(self, change: Change) -> bool:
        return self._writer.is_wanted(change)

    async def check(self) -> None:
        """Do nothing, because a receiver could take any request for an event."""

    async def send(self, changes: Sequence[Change]) -> None:
        body, headers = self._writer.write(changes), self._headers
        if self._secret:
            signature = hmac.digest(self._secret, body, "sha256").hex().encode()
            headers = {**headers, b"X-Dynamo-Signature": b"sha256=" + signature}
        answer = await self._client.request(b"POST", self._path, headers, body)
        status = answer.status
        if 300 <= status < 400:
            raise DeliveryFailed(
                f"The receiver redirects (status {status}), and nodes follow no redirect. Give the "
                "webhook the final URL.",
                is_down=True,
            )
        if status >= 400:
            why = f"The receiver answers with status {status}."
            raise DeliveryFailed(why, is_down=status in _OF_ALL_FILES)
