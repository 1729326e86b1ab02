"""The survey and the rehearsal for `dynamo apply`."""

import msgspec

from .buckets import BucketChangeJson
from .erasure_coding import CodeChange
from .keys import RightName
from .route import Body, route
from .settings import SettingsChange


class PlannedGrant(Body):
    key: str
    right: RightName
    prefix: str = ""
    raw_prefix: bool = False


class PlannedStep(Body):
    """The body of a request, in the field that names its kind."""

    bucket: str = ""
    """Empty for a key's policy, and for a grant in all buckets."""

    properties: BucketChangeJson | None = None
    settings: SettingsChange | None = None
    code: CodeChange | None = None
    allow: PlannedGrant | None = None
    disallow: PlannedGrant | None = None
    key_policy: str | None = None


class AccessSurvey(msgspec.Struct):
    """What a file of `dynamo apply` may have left out."""

    public_buckets: list[str] = []
    """The buckets that their property `public`, their policy or their ACL opens to everybody."""

    public_acls: list[str] = []
    """The buckets with a public ACL, even if a public access block ignores it."""

    acl_grants: dict[str, dict[str, list[str]]] = {}
    """By bucket and grantee, the permissions in an ACL, except those of the bucket's owner."""

    initial_keys: list[str] = []
    """The IDs of the cluster's first key and of its bootstrap keys."""

    absent_keys: dict[str, list[str]] = {}
    """For each ID without a key, the buckets that name it as owner, or in their ACL or policy."""

    other_settings: dict[str, list[str]] = {}
    """The names of the settings that a file cannot declare, for each bucket that has any."""

    default_n: int | None = None
    """The replication factor of a bucket that names none."""


class PlannedStepsJson(Body):
    """Requests in their order. Each is checked as if those before it had been made."""

    steps: list[PlannedStep]


class StepRefusalJson(msgspec.Struct, omit_defaults=True):
    step: int
    """The position in `steps`, from 0."""

    detail: str
    subject: str = ""


class StepRefusalsJson(msgspec.Struct):
    """The steps that would be refused. Later steps for their buckets are not checked."""

    refusals: list[StepRefusalJson]

    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET
    """Set if the higher replication factors of the steps together would not fit on the disks."""


@route("GET", "/v1/apply/survey")
def survey_access() -> AccessSurvey:
    """List the public buckets, and the keys and settings that `dynamo apply` does not make."""


@route("POST", "/v1/apply/check")
def check_steps(body: PlannedStepsJson) -> StepRefusalsJson:
    """Check a series of changes against the cluster's limits and layout.

    Keys are assumed to exist.
    """
