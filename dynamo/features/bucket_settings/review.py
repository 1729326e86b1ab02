"""Applies the rules for settings, and the checks that depend on the cluster."""

from collections.abc import Mapping

import attrs

from dynamo.features.access.new_policy import require_storable
from dynamo.features.access.rules.bucket_rules import (
    POLICY,
    parse_new_policy,
)
from dynamo.features.bucket_settings.rules import validation, values, warnings
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.ops.capacity.plans import SpacePlanner
from dynamo.text.setting_changes import ChangeWarning, SettingChange


@attrs.define(eq=False, repr=False)
class SettingsReviewer:
    """Implements the coordinator's `SettingsReview` extension point."""

    _buckets: BucketCoordinator
    space: SpacePlanner | None = None

    def check(self, name: str, old: BucketProperties, documents: Mapping[str, str]) -> None:
        if text := documents.get(POLICY):
            require_storable(parse_new_policy(text, name), self._buckets)
        validation.check_documents(name, old, documents)

    async def check_space(self, name: str, new: BucketProperties) -> list[ChangeWarning]:
        message = self.space and await self.space.check_replication({name: new.n})
        return [ChangeWarning("lacks_space", "n", message)] if message else []

    def list_changes(
        self, old: BucketProperties | None, new: BucketProperties
    ) -> list[SettingChange]:
        return values.list_changes(old, new)

    def list_warnings(
        self, name: str, old: BucketProperties | None, new: BucketProperties
    ) -> list[ChangeWarning]:
        defaults = warnings.ReplicationDefaults(self._buckets.defaults.n, self._buckets.defaults.w)
        return warnings.list_warnings(name, old, new, defaults)
