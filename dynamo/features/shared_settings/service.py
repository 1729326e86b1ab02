"""Builds the comparison of settings for a node."""

from collections.abc import Iterator

from dynamo.config.first_start import Preparation, is_data_dir_unused
from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.shared_settings import SHARED
from dynamo.features.access.service import AccessControl
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.features.shared_settings.messages import SettingsRead
from dynamo.features.shared_settings.new_node import UndecidedAccessGate
from dynamo.features.shared_settings.reports import SettingsReporter
from dynamo.features.shared_settings.rules import find_differences
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.ops.problems.rules.snapshot import Problem

CRITICAL_KEYS = frozenset(key for key, setting in SHARED.items() if setting.mark == "critical")


class SettingsDriftChecker:
    """Implements `ProblemSource`."""

    def __init__(self, kernel: Kernel, preparation: Preparation, access: AccessControl) -> None:
        config = preparation.config
        reporter = SettingsReporter(config, access)
        self.exchange = SettingsExchange(reporter, kernel.cluster.view, kernel.env.reactor)
        kernel.replica.local.handlers[SettingsRead] = self.exchange.handle_read
        self.inherited_access: UndecidedAccessGate | None = None
        """None unless the node has yet to find out whether its cluster requires keys."""
        if config.access is None and not access.requires_keys and preparation.folder is not None:
            markers = AccessMarkerFiles(preparation.host_directory)
            # A further process may start before the primary has written the marker.
            is_early = config.node.process > 0 and is_data_dir_unused(markers.data_dir)
            if (birth := 0 if is_early else markers.read_undecided()) is not None:
                in_thread = kernel.env.in_thread
                self.inherited_access = UndecidedAccessGate(
                    self.exchange, markers, birth, in_thread
                )

    def start(self) -> None:
        self.exchange.start()
        if self.inherited_access is not None:
            self.inherited_access.start()

    def stop(self) -> None:
        self.exchange.stop()
        if self.inherited_access is not None:
            self.inherited_access.stop()

    def problems(self) -> Iterator[Problem]:
        self.exchange.refresh()
        return find_differences(self.exchange.collect_values(), CRITICAL_KEYS)
