"""Finds what prevents an older release from running on this member."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

import attrs

from dynamo.config import ConfigError
from dynamo.config.environment import apply_overrides
from dynamo.config.first_start import Preparation
from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.yaml_text import parse_yaml, read_text
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.rollback import rules
from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply, RollbackObstacle
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.storage.state import store_format
from dynamo.runtime.paths import is_file


@attrs.frozen
class ObstacleFinder:
    """The handler of `ObstaclesRead` requests."""

    _kernel: Kernel
    _preparation: Preparation
    _access: AccessTable

    async def handle_read(self, request: ObstaclesRead) -> ObstaclesReply:
        obstacles = list(self._find_in_store())
        try:
            obstacles += await self._kernel.env.in_thread(self._find_in_config_files)
        except (ConfigError, OSError):
            # The error may quote the file, which can contain secrets.
            return ObstaclesReply(obstacles, "cannot read its configuration or its secrets")
        return ObstaclesReply(obstacles)

    def _find_in_store(self) -> Iterator[RollbackObstacle]:
        storage = self._kernel.storage
        view = storage.records.engine.view()
        yield rules.BY_FORMAT[max(store_format.read_format(view), store_format.BASE_FORMAT)]
        if view.get("meta", store_format.MULTI_MEMBER_BARRIER) is not None:
            yield rules.PROCESSES
        if view.get("meta", store_format.PLACEMENT_BARRIER) is not None:
            yield rules.PLACEMENT
        if view.get("meta", store_format.SET_ASIDE_BARRIER) is not None:
            yield rules.SET_ASIDE
        if view.get("meta", store_format.EVICTION_BARRIER) is not None:
            yield rules.EVICTED
        if storage.engine.spare_file:
            yield rules.DATABASE_IN_SPARE
        if obstacle := rules.BY_PROTOCOL.get(self._kernel.cluster.view.protocol.oldest):
            yield obstacle
        if self._kernel.cluster.requires_proof:
            yield rules.SECRET_PROOFS
        yield from rules.bucket_obstacles(storage.buckets.states.values())
        now_ms = self._kernel.coordinator.wall_ms()
        yield from rules.identity_obstacles(storage.buckets.states.values(), now_ms)
        yield from rules.access_key_obstacles(self._access.keys)

    def _find_in_config_files(self) -> list[RollbackObstacle]:
        """Read the configuration and secrets as the next start would. This blocks."""
        file = self._preparation.config.file
        if file is not None and not is_file(file):  # A pipe cannot be read a second time.
            raise FileNotFoundError(file)
        file_settings = {} if file is None else parse_yaml(read_text(str(file)))[0]
        names = set()
        for section, settings in apply_overrides(file_settings, os.environ).items():
            names.add(section)
            if isinstance(settings, Mapping):
                names.update(f"{section}.{name}" for name in settings)
        obstacles = list(rules.setting_obstacles(names))
        folder = self._preparation.folder
        if folder is not None and folder.read_rotated().secrets:
            obstacles.append(rules.ROTATED_SECRET)
        markers = AccessMarkerFiles(self._preparation.host_directory)
        if folder is not None and "access" not in names and markers.needs_keys():
            obstacles.append(rules.INHERITED_KEYS)
        return obstacles
