"""`GET /v1/usage`: adds up the counts of all members."""

from collections.abc import Mapping, Sequence
from typing import Any

import attrs
from msgspec import UNSET
from msgspec.structs import asdict

from dynamo.api import traffic as api
from dynamo.features.usage.messages import UsageHistoryRead, UsageRead, UsageReply
from dynamo.features.usage.meter import UsageMeter
from dynamo.features.usage.rules import (
    STEP_S,
    STEPS,
    WINDOW_S,
    Counts,
    Rows,
    add_rows,
    rank,
    select_busiest,
)
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.replica.fan_out import query_members
from dynamo.ops.cluster.survey import estimate_reply_count, query_all_members
from dynamo.rest.serving import serve

ROWS_MAX = 20_000
"""The most keys, and the most buckets, that all members together report separately."""

HISTORIES_MAX = 6
REPLY_TIMEOUT_S = 2.0


@attrs.define(eq=False, repr=False)
class UsageApi:
    coordinator: Coordinator
    meter: UsageMeter

    app = ApiRoutes()

    @serve(app, api.get_usage)
    @describe("Cluster", needs="observe", balancing="repeat")
    async def get_usage(self, request: Request, query: api.UsageQuery) -> api.UsageJson:
        has_history = query.get("history", False)
        view = self.coordinator.view
        clock = self.coordinator.clock
        wanted_rows = UsageRead(ROWS_MAX // estimate_reply_count(view))
        replies, silent_nodes = await query_all_members(view, clock, wanted_rows, REPLY_TIMEOUT_S)
        keys = add_rows(reply.keys for reply in replies.values())
        buckets = add_rows(reply.buckets for reply in replies.values())
        key_histories: _Histories = {}
        bucket_histories: _Histories = {}
        if has_history:
            wanted = UsageHistoryRead(
                select_busiest(keys, HISTORIES_MAX), select_busiest(buckets, HISTORIES_MAX)
            )
            parts, _ = await query_members(view, clock, replies, wanted, REPLY_TIMEOUT_S)
            key_histories = _add_histories(wanted.keys, [p.keys for p in parts.values()])
            bucket_histories = _add_histories(wanted.buckets, [p.buckets for p in parts.values()])
        key_rows = [
            api.KeyUsageJson(key=key, name=self.meter.find_key_name(key), **fields)
            for key, fields in _describe_rows(keys, key_histories)
        ]
        bucket_rows = [
            api.BucketUsageJson(bucket=bucket, **fields)
            for bucket, fields in _describe_rows(buckets, bucket_histories)
        ]
        started = _list_started(replies)
        return api.UsageJson(WINDOW_S, STEP_S, key_rows, bucket_rows, silent_nodes, started)


_Histories = dict[str, list[api.UsageCountsJson]]


def _add_histories(labels: Sequence[str], members: Sequence[list[Rows]]) -> _Histories:
    """Return the sums of the members' steps for each label, oldest first."""
    steps = [
        add_rows(history[age] for history in members if age < len(history))
        for age in reversed(range(STEPS - 1))
    ]
    return {
        label: [api.UsageCountsJson(**asdict(step.get(label, Counts()))) for step in steps]
        for label in labels
    }


def _describe_rows(rows: Rows, histories: _Histories) -> list[tuple[str, dict[str, Any]]]:
    """Return each label with the fields of its row, busiest first."""
    return [
        (label, {**asdict(rows[label]), "history": histories.get(label, UNSET)})
        for label in rank(rows)
    ]


def _list_started(replies: Mapping[str, UsageReply]) -> list[str]:
    return sorted({host_of(name) for name, reply in replies.items() if reply.age_s < WINDOW_S})
