"""Posts changes to webhooks as S3 event notifications."""

import hmac
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from math import inf
from typing import ClassVar

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.web.http import stringToDatetime

from dynamo.api.deliveries import DeliveryStatus, Kind
from dynamo.config.schema import Webhook
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.http_client.limits import ResponseTimeout, TargetResponse
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.deliveries import Delivery
from dynamo.features.feed.rules.changes import Change
from dynamo.features.feed.rules.subscriptions import NOTIFICATION
from dynamo.features.webhooks.registry import WebhookRegistry
from dynamo.features.webhooks.rules.concurrency_limit import AdaptiveConcurrencyLimit, RequestTicket
from dynamo.features.webhooks.rules.notification import EventRule, Notification
from dynamo.features.webhooks.rules.problems import webhook_problems
from dynamo.features.webhooks.rules.s3_events import ReportedUploadCache, S3EventEncoder
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.problems.rules.snapshot import Problem

_RECEIVER_ERRORS = frozenset((401, 403, 404, 405, 408, 429, 502, 503, 504))
"""HTTP statuses that indicate a problem with the receiver rather than with one event."""

_OVERLOADED = frozenset((429, 503, 504))


@attrs.define(eq=False, repr=False)
class WebhookFeedConsumer:
    kind: ClassVar[Kind] = "webhook"

    registry: WebhookRegistry
    _http: HttpClientFactory
    _wall_ms: Callable[[], int]
    _receivers: dict[str, WebhookClient] = attrs.field(factory=dict)

    @property
    def concurrency_limits(self) -> Mapping[str, int]:
        return {
            name: registration.webhook.requests_at_once
            for name, registration in self.registry.all().items()
        }

    def list_deliveries(self, bucket: Bucket) -> Iterable[Delivery]:
        notification = Notification.decode(bucket.properties.document(NOTIFICATION))
        for delivery in notification.list_deliveries():
            registration = self.registry.all().get(delivery.target)
            if registration is None:
                yield delivery
            elif not registration.is_allowed_for(bucket):
                yield replace(delivery, target=f"{delivery.target} (not allowed)")
            else:
                # The digest restarts the sender when the URL or token changes.
                digest = blake2b(
                    msgspec.json.encode(registration.webhook), digest_size=8
                ).hexdigest()
                yield replace(delivery, rules=f"{digest} {delivery.rules}")

    def find_problems(self, deliveries: Sequence[DeliveryStatus], now: float) -> Iterable[Problem]:
        return webhook_problems(deliveries, now)

    def make_sender(self, bucket: Bucket, delivery: Delivery) -> WebhookSender:
        registrations = self.registry.all()
        self._receivers = {
            name: receiver
            for name, receiver in self._receivers.items()
            if name in registrations and registrations[name].webhook == receiver.webhook
        }
        if delivery.target not in self._receivers:
            webhook = registrations[delivery.target].webhook
            self._receivers[delivery.target] = WebhookClient(webhook, self._http, self._wall_ms)
        receiver = self._receivers[delivery.target]
        rules_json = delivery.rules[delivery.rules.index("[") :]
        rules = msgspec.json.decode(rules_json, type=list[EventRule])
        return WebhookSender(receiver, S3EventEncoder(bucket, rules, receiver.uploads))


class WebhookClient:
    """Posts to one webhook for all buckets, as fast as its `AdaptiveConcurrencyLimit` allows."""

    def __init__(
        self, webhook: Webhook, http: HttpClientFactory, wall_ms: Callable[[], int]
    ) -> None:
        self.webhook = webhook
        self.uploads = ReportedUploadCache()
        self.client = http.make_client(webhook.url, ca=webhook.ca, timeout_s=webhook.timeout)
        self._clock = http.reactor
        self._wall_ms = wall_ms
        self._limit = AdaptiveConcurrencyLimit(webhook.requests_at_once, webhook.timeout)
        self._waiters: deque[Deferred[RequestTicket]] = deque()
        self._admission_timer: IDelayedCall | None = None
        self._stall_timer: IDelayedCall | None = None
        self._headers = {b"Content-Type": b"application/json", b"User-Agent": b"dynamo"}
        if token := webhook.token.encode():
            # A token with a space brings its own scheme, such as `Basic`.
            self._headers[b"Authorization"] = token if b" " in token else b"Bearer " + token

    async def post(self, body: bytes) -> int:
        """POST a body and return the status. Raise `DeliveryFailed` if there is no response."""
        headers = self._headers
        path = self.client.url.path.encode()
        if secret := self.webhook.secret.encode():
            signature = hmac.digest(secret, body, "sha256").hex().encode()
            headers = {**headers, b"X-Dynamo-Signature": b"sha256=" + signature}
        ticket = await self._wait_for_ticket()
        limit = self._limit
        if self._stall_timer is None:
            self._stall_timer = self._clock.callLater(limit.stuck_s, self._close_idle_if_stuck)
        try:
            response = await self.client.request(
                b"POST", path, headers, body, requests_ahead=limit.maximum - 1
            )
            if response.status in _OVERLOADED:
                limit.on_overload(self._clock.seconds(), self._read_retry_after(response))
            else:
                limit.on_response(ticket, self._clock.seconds())
            return response.status
        except ResponseTimeout as error:
            limit.on_timeout(ticket)
            advice = "If the receiver needs longer, raise the webhook's `timeout`."
            raise DeliveryFailed(f"{error} {advice}", is_down=True) from None
        finally:
            limit.end(ticket)
            if limit.is_stuck(self._clock.seconds()):
                self.client.close_idle()
            if limit.is_idle and self._stall_timer is not None and self._stall_timer.active():
                self._stall_timer.cancel()
                self._stall_timer = None
            self._schedule_admission()

    def _close_idle_if_stuck(self) -> None:
        """Close idle connections while a request stalls: they may block a single-threaded
        server."""
        self._stall_timer = self._clock.callLater(self._limit.stuck_s, self._close_idle_if_stuck)
        if self._limit.is_stuck(self._clock.seconds()):
            self.client.close_idle()

    def _read_retry_after(self, response: TargetResponse) -> float:
        """Return the seconds that `Retry-After` asks for (RFC 9110 §10.2.3), or 0."""
        retry_after = response.headers.get(b"retry-after", b"").strip()
        with suppress(ValueError, IndexError, OverflowError):
            return (
                float(retry_after)
                if retry_after.isdigit()
                else stringToDatetime(retry_after) - self._wall_ms() / 1e3
            )
        return 0.0

    def _wait_for_ticket(self) -> Deferred[RequestTicket]:
        waiter = Deferred[RequestTicket](self._stop_waiting)
        self._waiters.append(waiter)
        self._admit_waiting()
        return waiter

    def _stop_waiting(self, waiter: Deferred[RequestTicket]) -> None:
        self._waiters.remove(waiter)
        self._schedule_admission()

    def _admit_waiting(self) -> None:
        now = self._clock.seconds()
        while self._waiters and self._limit.can_begin(now):
            self._waiters.popleft().callback(self._limit.begin(now))
        if now < self._limit.not_before:
            self._schedule_admission()

    def _schedule_admission(self) -> None:
        """Schedule the admission of waiting requests, so a stopping worker can still cancel
        them."""
        if self._admission_timer is not None and self._admission_timer.active():
            self._admission_timer.cancel()
        if self._waiters:
            pause_s = max(0.0, self._limit.not_before - self._clock.seconds())
            self._admission_timer = self._clock.callLater(pause_s, self._admit_waiting)


class WebhookSender:
    """Posts the events of one bucket to one webhook. This is a `ChangeSender`."""

    def __init__(self, receiver: WebhookClient, writer: S3EventEncoder) -> None:
        self.address = receiver.client.url.origin
        self.batch_max = receiver.webhook.records_per_request
        self.batched_bytes_max = inf
        self._receiver = receiver
        self._writer = writer

    def is_wanted(self, change: Change) -> bool:
        return self._writer.is_wanted(change)

    async def probe_target(self) -> None:
        """Do nothing, because a receiver could mistake a probe for an event."""

    async def send(self, changes: Sequence[Change]) -> None:
        body = self._writer.encode_events(changes)
        if not body:
            return
        status = await self._receiver.post(body)
        if 300 <= status < 400:
            raise DeliveryFailed(
                f"The receiver redirects (status {status}), and redirects are not followed. "
                "Configure the webhook with the final URL.",
                is_down=True,
            )
        if status >= 400:
            reason = f"The receiver returned status {status}."
            raise DeliveryFailed(reason, is_down=status in _RECEIVER_ERRORS)
        self._writer.record_sent(changes)
