"""REST routes for a bucket's erasure coding scheme, its space savings and fragment locations."""

from functools import partial

import attrs
from msgspec import UNSET
from msgspec.structs import replace

from dynamo.api import erasure_coding as api
from dynamo.errors import BadRequest, NotReady, OperationRefused, ResultReplaced, SettingsFull
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.erasure_coding.messages import FragmentsReply
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.features.erasure_coding.rules.descriptions import (
    describe_code,
    describe_file_storage,
    describe_risk,
)
from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.features.erasure_coding.rules.scheme import (
    CODE,
    OFF,
    CodeSetting,
    code_setting_of,
    parse_code_setting,
)
from dynamo.features.erasure_coding.status import CodingStatusCollector
from dynamo.features.erasure_coding.totals import TIMEOUT_S, CodedTotal
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.http.shared_result import MAX_AGE_HEADER, SharedResult, read_max_age
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.versions import is_version_id, record_key
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.kernel.redundancy.rules.shards import Location, count_tolerable_failures, group_shards
from dynamo.kernel.wire.redundancy_messages import FileRef
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import IDEMPOTENCY_HEADER
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve
from dynamo.text.phrases import format_count

_PREFER: ParameterTypes = {
    "Prefer": documented(str, "`return=minimal` estimates `saved_bytes`, which is cheaper.")
}
_LESS_SAFE = OperationRefused(
    "code_less_safe", "The scheme tolerates fewer failures than replication."
)
_NO_SPACE = OperationRefused("too_little_room", "The erasure-coded files would no longer fit.")


def apply_code_change(
    change: api.CodeChange, properties: BucketProperties, default_copies: int
) -> CodeSetting:
    """Return the new setting. Raises `BadRequest`."""
    old_setting = code_setting_of(properties)
    copies = properties.n or default_copies
    after_s = old_setting.after_s if change.after_s is UNSET else change.after_s
    new_setting = parse_code_setting(
        old_setting.code if change.code is UNSET else change.code, after_s
    )
    if new_setting.k == 1 and change.after_s is not UNSET:
        raise BadRequest("bad_code", "A minimum age needs an erasure coding scheme. Set one too.")
    if new_setting.code != old_setting.code:
        _require_enough_replicas(new_setting, copies)
    return new_setting


@attrs.define(eq=False, repr=False)
class ErasureCodingApi:
    """The routes `/v1/codes`, and `code` and `fragments` below a bucket."""

    coordinator: Coordinator
    plans: CodePlanRegistry
    status: CodingStatusCollector
    forecasts: CodeForecaster
    _all_codes: SharedResult[list[api.Code]] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._all_codes = SharedResult(self.coordinator.clock, self._describe_all_buckets)

    app = ApiRoutes()

    @serve(app, api.list_codes)
    @describe("Buckets", needs="any key", balancing="repeat", headers={**_PREFER, **MAX_AGE_HEADER})
    async def list_codes(self, request: Request) -> api.Codes:
        is_observer = request.access.is_observer
        if (max_age_s := read_max_age(request)) and is_observer:
            return api.Codes(await self._all_codes.get(max_age_s), partial=False)
        all_buckets = await self._list_coded_buckets()
        buckets = [
            bucket
            for bucket in all_buckets
            if is_observer or permissions_of(request).can_see_bucket(bucket)
        ]
        measures = request.header(b"prefer") != "return=minimal"
        codes = await self._describe_buckets(buckets, measures=measures)
        return api.Codes(codes, partial=len(buckets) < len(all_buckets))

    @serve(app, api.get_code)
    @describe("Buckets", needs="see bucket", balancing="repeat")
    async def get_code(self, request: Request, bucket: str, query: api.CodePreview) -> api.Code:
        bucket_config = await self.coordinator.find_bucket(decode_bucket(bucket))
        if "code" not in query:
            return (await self._describe_buckets([bucket_config]))[0]
        plan = self.plans.make_plan(bucket_config)
        # An unescaped plus arrives as a space.
        setting = parse_code_setting(query["code"].replace(" ", "+"), plan.setting.after_s)
        _require_enough_replicas(setting, plan.copies)
        return _code_json(self._preview_plan(bucket_config, setting))

    @serve(app, api.set_code, partial(read_json, code="bad_code", label="code"))
    @describe(
        "Buckets",
        needs="configure",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(_LESS_SAFE, _NO_SPACE, ResultReplaced, SettingsFull),
    )
    async def set_code(self, request: Request, bucket: str, body: api.CodeChange) -> api.Code:
        name = decode_bucket(bucket)
        await self.check_change(await self.coordinator.find_bucket(name), body)
        edit = partial(self._encode_change, body)
        updated_bucket = await BucketEditor(self.coordinator, request, name).change_documents(edit)
        return (await self._describe_buckets([updated_bucket]))[0]

    @serve(app, api.list_fragments)
    @describe("Cluster", needs="read", balancing="repeat")
    async def list_fragments(
        self, request: Request, bucket: str, key: str, query: api.FragmentsQuery
    ) -> api.Fragments:
        coordinator = self.coordinator
        path = decode_key(key)
        version_id = query.get("version_id", "")
        if version_id and not is_version_id(version_id):
            raise BadRequest("bad_parameter", "version_id must be the id of a version.")
        bucket_config = await coordinator.find_bucket(decode_bucket(bucket))
        await permissions_of(request).require_readable(bucket_config.name, path, version_id)
        if version_id:
            stored_key = record_key(path, version_id)
        else:
            quorum = coordinator.replicas.quorum_for(bucket_config, RequestOptions(), "look-up")
            stored_key = await coordinator.files_of(bucket_config, path).locate(
                bucket_config, path, quorum
            )
        plan = self.plans.make_plan(bucket_config)
        replies = await self.status.find_fragments(plan, stored_key.encode())
        if not replies.keys() & self.plans.owners(plan, stored_key.encode()):
            raise NotReady("No owner of the file has answered.")
        contents = sorted({version[1] for reply in replies.values() for version in reply.versions})
        files = [FileRef(plan.bucket_id, stored_key.encode(), content) for content in contents]
        locations = await self.forecasts.redundancy.locator.locate(files, TIMEOUT_S)
        versions = _versions_json(
            plan, stored_key.encode(), replies, dict(zip(contents, locations, strict=True))
        )
        return api.Fragments(plan.in_use, versions)

    async def check_change(self, bucket: Bucket, change: api.CodeChange) -> dict[str, str]:
        """Return the configuration entries that a change would write, or raise its refusal."""
        setting = apply_code_change(
            change, bucket.properties, self.plans.records.buckets.default_copies
        )
        if setting.code != code_setting_of(bucket.properties).code and not change.force:
            await self._require_safe(self._preview_plan(bucket, setting))
        return self._encode_change(change, bucket.properties)

    def _encode_change(
        self, change: api.CodeChange, properties: BucketProperties
    ) -> dict[str, str]:
        setting = apply_code_change(change, properties, self.plans.records.buckets.default_copies)
        return {} if setting.text == (properties.document(CODE) or OFF) else {CODE: setting.text}

    def _preview_plan(self, bucket: Bucket, setting: CodeSetting) -> CodePlan:
        """Return the plan that a bucket would have with another setting."""
        properties = bucket.properties.with_documents(bucket.revision + 1, {CODE: setting.text})
        return self.plans.make_plan(replace(bucket, properties=properties))

    async def _require_safe(self, plan: CodePlan) -> None:
        """Raise `OperationRefused` if a plan is less fault-tolerant than replication, or would
        fill a disk."""
        if plan.is_less_safe:
            reason = f"{describe_risk(plan)} If that is what you want, ask again with force."
            raise OperationRefused(_LESS_SAFE.code, reason, "force")
        forecast = await self.forecasts.forecast()
        if forecast and (
            reason := await self.forecasts.in_thread(partial(forecast.describe_overflow, plan))
        ):
            raise OperationRefused(
                _NO_SPACE.code, f"{reason} Free some space first, or ask again with force.", "force"
            )

    async def _list_coded_buckets(self) -> list[Bucket]:
        return [b for b in await self.coordinator.list_buckets() if b.properties.document(CODE)]

    async def _describe_all_buckets(self) -> list[api.Code]:
        return await self._describe_buckets(await self._list_coded_buckets())

    async def _describe_buckets(
        self, buckets: list[Bucket], *, measures: bool = True
    ) -> list[api.Code]:
        plans = [self.plans.make_plan(bucket) for bucket in buckets]
        coded_plans = [plan for plan in plans if plan.bucket.properties.document(CODE)]
        totals = await self.status.totals(coded_plans, measures=measures) if coded_plans else {}
        return [_code_json(plan, totals.get(plan.bucket_id)) for plan in plans]


def _require_enough_replicas(setting: CodeSetting, copies: int) -> None:
    if setting.m >= copies:
        raise BadRequest(
            "bad_code",
            f"File metadata has {format_count(copies, 'replica')}"
            f" in this bucket, so {setting.code} could not survive the loss of "
            f"{format_count(setting.m, 'node')}. Raise n to {setting.m + 1} first.",
        )


def _code_json(plan: CodePlan, total: CodedTotal | None = None) -> api.Code:
    setting = plan.setting
    copies = min(plan.copies, len(plan.ring.hosts))
    code = api.Code(
        bucket=plan.bucket.name,
        code=setting.code,
        after_s=setting.after_s,
        in_use=plan.in_use,
        machines=len(plan.ring.hosts),
        survives=plan.survives,
        disk_per_byte=round(plan.storage_overhead, 2),
        copies=copies,
        needs_force=plan.is_less_safe,
        says=describe_code(plan),
    )
    if total is not None:
        code.exact = total.is_exact
        code.busy = total.is_busy
        code.waits_for = total.wait_reason
        code.checking = total.is_checking
    if total is not None and plan.k > 1:
        code.coded_bytes = total.coded_bytes
        code.waiting_bytes = total.waiting_bytes
        code.saved_bytes = total.saved_bytes
        code.saved_exact = total.is_exact and total.is_measured
    return code


def _versions_json(
    plan: CodePlan, key: bytes, replies: dict[str, FragmentsReply], locations: dict[bytes, Location]
) -> list[api.CodedVersion]:
    versions: dict[tuple[str, bytes], api.CodedVersion] = {}
    for name, reply in sorted(replies.items()):
        for version_id, content, is_coded in reply.versions:
            version = versions.setdefault(
                (version_id, content), api.CodedVersion(version_id, False, [], [])
            )
            version.coded |= is_coded
            version.copies += [] if is_coded else [name]
    for (_, content), version in versions.items():
        shards = {(n, k, i) for n, r in replies.items() for c, k, i in r.fragments if c == content}
        replicas = {(name, 1, 0) for name in version.copies}
        version.spare = count_tolerable_failures(group_shards(shards | replicas), replies)
        location = locations[content]
        if replies.keys() <= location.holdings.keys():  # All have also checked their chunks.
            version.spare = location.spare
        version.says = describe_file_storage(
            plan, version.spare, [k for _, k, _ in shards], is_coded=version.coded
        )
        for name, index in plan.holders(key).items() if shards or version.coded else ():
            fragment = api.FragmentJson(host_of(name), name, plan.k, index, "there")
            if (name, plan.k, index) not in shards:
                fragment.state = "missing" if name in replies else "away"
            elif name in location.damaged_members:
                fragment.state = "damaged"
            shards.discard((name, plan.k, index))
            version.fragments.append(fragment)
        version.fragments += [
            api.FragmentJson(host_of(n), n, k, i, "moving") for n, k, i in sorted(shards)
        ]
    return list(versions.values())
