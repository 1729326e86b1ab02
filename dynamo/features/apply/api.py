"""`/v1/apply`: what `dynamo apply` cannot learn from the buckets and keys that a file names."""

from collections.abc import Iterator

import attrs
import msgspec

from dynamo.errors import CallersFault
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.access.rules.anonymous_access import describe_anonymous_access
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.apply.rehearsal import PlannedStep, Rehearsal
from dynamo.features.apply.rules.survey import CHECK_BYTES_MAX, AccessSurvey
from dynamo.features.encryption.service import BLOCKED_ENCRYPTION
from dynamo.features.erasure_coding.api import ErasureCodingApi
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import READ_ONLY, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import BOOTSTRAP_PREFIX
from dynamo.kernel.model.formats.settings import SETTINGS, label_of
from dynamo.ops.capacity.plans import SpacePlanner
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.runtime.steps import map_in_steps, yield_to_reactor

_STEPS_PER_TURN = 50


class _PlannedStepsJson(msgspec.Struct, forbid_unknown_fields=True):
    """Requests in their order. Each is checked as if those before it had been made."""

    steps: list[PlannedStep]


class _StepRefusalJson(msgspec.Struct, omit_defaults=True):
    step: int
    """The position in `steps`, from 0."""

    detail: str
    subject: str = ""


class _StepRefusalsJson(msgspec.Struct):
    """The steps that would be refused. Later steps for their buckets are not checked."""

    refusals: list[_StepRefusalJson]

    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET
    """Set if the higher replication factors of the steps together would not fit on the disks."""


@attrs.define(eq=False, repr=False)
class ApplyApi:
    coordinator: Coordinator
    keys: AccessKeyManager
    codes: ErasureCodingApi
    space: SpacePlanner

    app = ApiRoutes()

    @app.route("/v1/apply/survey", methods=["GET"])
    @describe("Buckets", balancing="repeat", responses={200: AccessSurvey})
    async def survey_access(self, request: Request) -> HttpResponse:
        """List the public buckets, and the keys and settings that `dynamo apply` does not make."""
        read_query(request, NO_PARAMETERS)
        survey = AccessSurvey(default_n=self.coordinator.buckets.defaults.n)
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
        return json_response(survey)

    def _is_initial(self, key_id: str) -> bool:
        is_configured = self.coordinator.buckets.table.get(BOOTSTRAP_PREFIX + key_id).exists
        return is_configured or key_id == self.keys.table.first_key

    @app.route("/v1/apply/check", methods=["POST"])
    @describe(
        "Buckets",
        balancing="once",
        body=_PlannedStepsJson,
        responses={200: _StepRefusalsJson},
        unaudited=READ_ONLY,
    )
    async def check_steps(self, request: Request) -> HttpResponse:
        """Check a series of changes against the cluster's limits and layout.

        Keys are assumed to exist.
        """
        steps = (await read_json(request, _PlannedStepsJson, CHECK_BYTES_MAX)).steps
        self.coordinator.replicas.require_joined()
        rehearsal = Rehearsal(self.keys, self.codes)
        refusals = []
        for index, step in enumerate(steps):
            try:
                await rehearsal.take(step)
            except CallersFault as error:
                refusals.append(_StepRefusalJson(index, str(error), error.subject))
            if (index + 1) % _STEPS_PER_TURN == 0:
                await yield_to_reactor(self.coordinator.clock)
        shortage = await self.space.check_replication(rehearsal.list_replication_factors())
        return json_response(_StepRefusalsJson(refusals, [shortage] if shortage else msgspec.UNSET))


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
