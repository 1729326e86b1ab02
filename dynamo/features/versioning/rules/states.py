"""The names that `/v1` has for the states of versioning."""

from dynamo.api.versions import Versioning
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.model.bucket import BucketProperties

STATES: dict[str, Versioning] = {"": "off", "Enabled": "on", "Suspended": "paused"}


def versioning_state(properties: BucketProperties) -> Versioning:
    return STATES[versioning_of(properties)]
