"""`/v1/apply`: what `dynamo apply` cannot learn from the buckets and keys that a file names."""

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.api import apply as api
from dynamo.errors import CallersFault
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.access.rules.anonymous_access import describe_anonymous_access
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.apply.rehearsal import Rehearsal
from dynamo.features.apply.rules.survey import CHECK_BYTES_MAX
from dynamo.features.encryption.service import BLOCKED_ENCRYPTION
from dynamo.features.erasure_coding.api import ErasureCodingApi
from dynamo.http.request import Request
from dynamo.http.route_description import READ_ONLY, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX
from dynamo.kernel.model.formats.settings import SETTINGS, label_of
from dynamo.ops.capacity.plans import SpacePlanner
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve
from dynamo.runtime.steps import map_in_steps, yield_to_reactor

_STEPS_PER_TURN = 50


@attrs.define(eq=False, repr=False)
class ApplyApi:
    coordinator: Coordinator
    keys: AccessKeyManager
    codes: ErasureCodingApi
    space: SpacePlanner

    app = ApiRoutes()

    @serve(app, api.survey_access)
    @describe("Buckets", balancing="repeat")
    async def survey_access(self, request: Request) -> api.AccessSurvey:
        survey = api.AccessSurvey(default_n=self.coordinator.buckets.defaults.n)
        buckets = await self.coordinator.list_buckets()
        open_flags = await map_in_steps(self.coordinator.clock, _is_open_to_anonymous, buckets)
        for bucket, is_open in zip(buckets, open_flags, strict=True):
            rules = rules_of(bucket)
            if rules.has_acls and rules.acl.is_public:
                survey.public_acls.append(bucket.name)
            for grant in rules.acl.grants if rules.has_acls else ():
                if grant.grantee != rules.acl.owner:
                    grants = survey.acl_grants.setdefault(bucket.name, {})
                    grants.setdefault(grant.grantee, []).append(grant.permission)
            if is_open:
                survey.public_buckets.append(bucket.name)
            for key_id in sorted(self.keys.list_named(bucket)):
                if key_id not in self.keys.table.keys:
                    survey.absent_keys.setdefault(key_id, []).append(bucket.name)
            if settings := list(_list_other_settings(bucket)):
                survey.other_settings[bucket.name] = settings
        survey.initial_keys = sorted(filter(self._is_initial, self.keys.table.keys))
        return survey

    def _is_initial(self, key_id: str) -> bool:
        is_configured = self.coordinator.buckets.table.get(BOOTSTRAP_PREFIX + key_id).exists
        return is_configured or key_id == self.keys.table.first_key

    @serve(app, api.check_steps, json_up_to(CHECK_BYTES_MAX))
    @describe("Buckets", balancing="once", unaudited=READ_ONLY)
    async def check_steps(
        self, request: Request, body: api.PlannedStepsJson
    ) -> api.StepRefusalsJson:
        steps = (body).steps
        self.coordinator.replicas.require_joined()
        rehearsal = Rehearsal(self.keys, self.codes)
        refusals = []
        for index, step in enumerate(steps):
            try:
                await rehearsal.take(step)
            except CallersFault as error:
                refusals.append(api.StepRefusalJson(index, str(error), error.subject))
            if (index + 1) % _STEPS_PER_TURN == 0:
                await yield_to_reactor(self.coordinator.clock)
        shortage = await self.space.check_replication(rehearsal.list_replication_factors())
        return api.StepRefusalsJson(refusals, [shortage] if shortage else msgspec.UNSET)


def _is_open_to_anonymous(bucket: Bucket) -> bool:
    """A Deny can close a bucket with `public: list`, although it stays visible."""
    activities = describe_anonymous_access(bucket.name, bucket.properties).activities
    return bool(activities.keys() - {"see"})


def _list_other_settings(bucket: Bucket) -> Iterator[str]:
    """Yield the labels of the settings that are in effect, and that no file can declare."""
    is_like_default = {
        ACL: rules_of(bucket).acl.is_private,
        BLOCKED_ENCRYPTION: bucket.properties.document(BLOCKED_ENCRYPTION) == "NONE",
    }
    for name, setting in SETTINGS.items():
        is_set = bucket.properties.document(name) and not is_like_default.get(name)
        if is_set and setting.has_effect and not setting.in_apply:
            yield label_of(name)
