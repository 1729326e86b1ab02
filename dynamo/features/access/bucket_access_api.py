"""`GET /v1/buckets/{bucket}/access`: who can use a bucket."""

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import NamedTuple

import attrs
import msgspec

from dynamo.api import access as api
from dynamo.errors import ClientLeft
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.access_summary import Permissions, summarize_permissions
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import GROUPS
from dynamo.features.access.rules.activities import ACTIVITIES
from dynamo.features.access.rules.bucket_rules import rules_of
from dynamo.features.access.rules.effective_access import (
    UNNAMED_KEY,
    evaluate_activity,
    merge_prefixes,
)
from dynamo.features.access.rules.entries import ALL_BUCKETS
from dynamo.features.access.rules.key_classes import KeyClassifier
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.serving import serve
from dynamo.runtime.steps import yield_to_reactor
from dynamo.text.phrases import format_count
from dynamo.text.timestamps import timestamp

_PERMISSIONS_PER_STEP = 3
_KEYS_PER_STEP = 50
_NO_PERMISSIONS = {activity: [api.PrefixPermission("", "no", (), "")] for activity in ACTIVITIES}


class _Report(NamedTuple):
    permissions: dict[str, list[api.PrefixPermission]]
    summary: list[str]

    outcomes: list[api.PrefixPermission]
    """The permissions without their reasons."""


@attrs.define(eq=False, repr=False)
class BucketAccessApi:
    """`wall_clock()` returns seconds since the epoch."""

    table: AccessTable
    coordinator: Coordinator
    wall_clock: Callable[[], float]

    app = ApiRoutes()

    @serve(app, api.list_bucket_clients)
    @describe("Keys", needs="own bucket", balancing="repeat")
    async def list_bucket_clients(self, request: Request, bucket: str) -> api.BucketAccessJson:
        bucket_entry = await self.coordinator.find_bucket(decode_bucket(bucket))
        access = access_of(request)
        if not access.is_limited:
            note = "Access control is off, so everybody may do everything."
            return api.BucketAccessJson(True, [], [note])
        access.require("GetBucketPolicy", bucket_entry.name)
        public = await self._evaluate(request, bucket_entry, None)
        named_ids = _list_named_keys(self.table, bucket_entry)
        key_ids = sorted(named_ids | self.table.keys.keys())
        active_ids = [key_id for key_id in key_ids if self._find_state(key_id) == "active"]
        reports = await self._evaluate_keys(request, bucket_entry, [*active_ids, UNNAMED_KEY])
        clients = []
        hidden_count = 0
        for key_id in key_ids:
            report = reports.get(key_id)
            is_unlike_anonymous = report is not None and report.outcomes != public.outcomes
            if key_id in named_ids or (is_unlike_anonymous and access.kind == "admin"):
                clients.append(self._describe_key(request, key_id, report))
            elif is_unlike_anonymous:
                hidden_count += 1  # A bucket's owner must not learn the IDs of all keys.
        clients.sort(key=lambda client: (client.state != "active", client.name))
        anonymous = api.BucketClientJson(
            None, "", "active", None, public.summary, public.permissions
        )
        other_keys_note = _describe_other_keys(reports[UNNAMED_KEY], public)
        notes = list(_list_notes(bucket_entry, hidden_count, other_keys_note))
        return api.BucketAccessJson(False, [anonymous, *clients], notes)

    def _find_state(self, key_id: str) -> api._State:
        key = self.table.keys.get(key_id)
        if key is None:
            return "revoked"
        if key.is_disabled:
            return "disabled"
        is_expired = key.expires_ms is not None and self.wall_clock() * 1000 >= key.expires_ms
        return "expired" if is_expired else "active"

    def _describe_key(
        self, request: Request, key_id: str, report: _Report | None
    ) -> api.BucketClientJson:
        key = self.table.keys.get(key_id)
        state = self._find_state(key_id)
        permissions, summary = _NO_PERMISSIONS, [f"May do nothing: the key is {state}."]
        if report is not None and state == "active":
            permissions, summary = report.permissions, report.summary
        can_see_key = request.access.kind == "admin" or request.access.key_id == key_id
        if key is None or not can_see_key:
            return api.BucketClientJson(key_id, "", state, None, summary, permissions)
        expires_at = None if key.expires_ms is None else timestamp(key.expires_ms)
        account = key.find_service_account(key_id)
        return api.BucketClientJson(
            key_id, key.name, state, expires_at, summary, permissions, account
        )

    async def _evaluate_keys(
        self, request: Request, bucket: Bucket, key_ids: Iterable[str]
    ) -> dict[str, _Report]:
        """Evaluate one key of each class."""
        classifier = KeyClassifier(self.table, bucket)
        reports_by_class: dict[Hashable, _Report] = {}
        reports = {}
        for number, key_id in enumerate(key_ids, 1):
            key_class = classifier.classify(key_id)
            if (report := reports_by_class.get(key_class)) is None:
                report = await self._evaluate(request, bucket, key_id)
                if classifier.classify(key_id) == key_class:  # It may have changed meanwhile.
                    reports_by_class[key_class] = report
            reports[key_id] = report
            if number % _KEYS_PER_STEP == 0:
                await self._pause(request)
        return reports

    async def _evaluate(self, request: Request, bucket: Bucket, key_id: str | None) -> _Report:
        """Evaluate all activities of a client, and serve other requests in between."""
        permissions: dict[str, list[api.PrefixPermission]] = {
            activity: [] for activity in ACTIVITIES
        }
        evaluations = (
            (activity, permission)
            for activity in ACTIVITIES
            for permission in evaluate_activity(self.table, bucket, key_id, activity)
        )
        for number, (activity, permission) in enumerate(evaluations, 1):
            permissions[activity].append(permission)
            if number % _PERMISSIONS_PER_STEP == 0:
                await self._pause(request)
        merged = {activity: merge_prefixes(permissions[activity]) for activity in ACTIVITIES}
        return _Report(merged, summarize_permissions(merged), _strip_reasons(merged))

    async def _pause(self, request: Request) -> None:
        await yield_to_reactor(self.coordinator.clock)
        if request.is_disconnected:
            raise ClientLeft


def _list_named_keys(table: AccessTable, bucket: Bucket) -> set[str]:
    """Return the IDs of a bucket's owner, and of the keys in its grants, policy and ACL."""
    rules = rules_of(bucket)
    grants = table.rights(bucket.bucket_id) + table.rights(ALL_BUCKETS)
    key_ids = {table.owner_of(bucket), *(grant.key_id for grant in grants)}
    key_ids |= rules.acl.grantees - GROUPS
    if rules.policy is not None:
        key_ids |= rules.policy.key_ids
    return key_ids - {""}


def _strip_reasons(permissions: Permissions) -> list[api.PrefixPermission]:
    return [
        msgspec.structs.replace(permission, reason="")
        for activity in ACTIVITIES
        for permission in permissions[activity]
    ]


def _describe_other_keys(report: _Report, public: _Report) -> str:
    if report.outcomes == public.outcomes:
        return "Any other valid key may do the same as anonymous clients."
    return f"Any other valid key, even a new one: {' '.join(report.summary)}"


def _list_notes(bucket: Bucket, hidden_count: int, other_keys_note: str) -> Iterator[str]:
    if hidden_count:
        yield (
            f"A policy or ACL also affects {format_count(hidden_count, 'other key')}, "
            "which only the admin can list."
        )
    yield other_keys_note
    yield "The admin token may change all settings and permissions."
    rules = rules_of(bucket)
    if rules.has_acls:
        clients = "other keys" if rules.block.ignore_public_acls else "others, even without a key"
        yield f"A file with its own S3 ACL may be open to {clients}, or have another owner."
