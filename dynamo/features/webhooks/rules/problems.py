"""Webhook health checks for `dynamo status`."""

from collections.abc import Iterator

from dynamo.features.deliveries.rules.problems import Statuses, TargetMessages, target_problems
from dynamo.ops.problems.rules.snapshot import Problem

_MESSAGES = TargetMessages(
    noun="webhook",
    if_failing="Start the receiver, or correct its URL: with `dynamo webhook allow NAME URL`, or "
    "under events.webhooks.",
    if_unserved="Set the webhook's URL with `dynamo webhook allow NAME URL`, or remove it with "
    "`dynamo webhook rm BUCKET NAME`.",
    if_refusing="Check the receiver's log. The events are retried until it accepts them.",
    after_gap="Reconcile the receiver's state with a listing of the bucket.",
)


def webhook_problems(deliveries: Statuses, now: float) -> Iterator[Problem]:
    """Yield the health problems of all webhooks. `now` is in Unix seconds."""
    return target_problems(
        [delivery for delivery in deliveries if delivery.kind == "webhook"], now, _MESSAGES
    )
