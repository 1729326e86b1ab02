"""Collects the members' records of the keys in use, and describes the last use of each key."""

import attrs

from dynamo.api.fields import SilentNode
from dynamo.api.keys import LastUseJson
from dynamo.features.key_usage.messages import KeyUseRead
from dynamo.features.key_usage.rules import CLOCK_TOLERANCE_MS, KeyUseRecord, find_last_use
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.cluster.survey import query_all_members
from dynamo.text.timestamps import timestamp

REPLY_TIMEOUT_S = 2.0
"""Short, because commands list the keys to find the one that they revoke."""


@attrs.frozen
class KeyUseSurvey:
    records: list[KeyUseRecord]
    silent_nodes: list[SilentNode]
    now_ms: int

    def describe(self, key_id: str, entry: Bucket, *, is_imported: bool) -> LastUseJson:
        last_use = find_last_use(
            key_id,
            entry,
            self.records,
            self.now_ms,
            has_all_records=not self.silent_nodes,
            is_imported=is_imported,
        )
        return LastUseJson(
            last_use.status,
            None if last_use.hour_ms is None else timestamp(last_use.hour_ms),
            None if last_use.unused_since_ms is None else timestamp(last_use.unused_since_ms),
        )


async def survey_key_use(coordinator: Coordinator) -> KeyUseSurvey:
    """Ask all members for their records. Those that fail are listed as silent."""
    earliest_ms = coordinator.wall_ms() - CLOCK_TOLERANCE_MS
    replies, silent_nodes = await query_all_members(
        coordinator.view, coordinator.clock, KeyUseRead(), REPLY_TIMEOUT_S
    )
    now_ms = coordinator.wall_ms()
    reasons = {member.node: member.why for member in silent_nodes}
    records = []
    for name, reply in replies.items():
        if not earliest_ms <= reply.now_ms <= now_ms + CLOCK_TOLERANCE_MS:
            reasons[name] = f"has a clock that differs from that of {coordinator.view.name}"
            continue
        records.append(reply.record)
        if reply.doubt:
            reasons[name] = reply.doubt
        for other_name in set(reply.record.members) - replies.keys():
            reasons.setdefault(other_name, "is joining or leaving")
    return KeyUseSurvey(records, [SilentNode(*item) for item in sorted(reasons.items())], now_ms)
