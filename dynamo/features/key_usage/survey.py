"""Collects the members' records of the keys in use, and describes the last use of each key."""

import attrs
import msgspec

from dynamo.features.key_usage.messages import KeyUseRead
from dynamo.features.key_usage.rules import CLOCK_TOLERANCE_MS, KeyUseRecord, Status, find_last_use
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.ops.cluster.survey import SilentNode, query_all_members
from dynamo.rest.parameters import Timestamp
from dynamo.text.timestamps import timestamp

REPLY_TIMEOUT_S = 2.0
"""Short, because commands list the keys to find the one that they revoke."""


class LastUseJson(msgspec.Struct):
    """When a key, or a session derived from it, last authenticated a request."""

    status: Status
    """`used` if `hour` has the last use. `not_since` if the records before `unused_since` are
    incomplete. `unknown` if a node's record is missing."""

    hour: Timestamp | None
    """The start of the hour of the latest recorded use. Null does not mean never."""

    unused_since: Timestamp | None
    """The time from which the key has certainly not been used, if there is one."""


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
