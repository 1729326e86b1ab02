"""Builds the comparison of settings for a node."""

from collections.abc import Iterator

from dynamo.config import Config
from dynamo.config.shared_settings import SHARED
from dynamo.features.access.service import AccessControl
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.features.shared_settings.messages import SettingsRead
from dynamo.features.shared_settings.reports import SettingsReporter
from dynamo.features.shared_settings.rules import find_differences
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.ops.problems.rules.snapshot import Problem

CRITICAL_KEYS = frozenset(key for key, setting in SHARED.items() if setting.mark == "critical")


class SettingsDriftChecker:
    """Implements `ProblemSource`."""

    def __init__(self, kernel: Kernel, config: Config, access: AccessControl) -> None:
        reporter = SettingsReporter(config, access)
        self.exchange = SettingsExchange(reporter, kernel.cluster.view, kernel.env.reactor)
        kernel.replica.local.handlers[SettingsRead] = self.exchange.handle_read

    def start(self) -> None:
        self.exchange.start()

    def stop(self) -> None:
        self.exchange.stop()

    def problems(self) -> Iterator[Problem]:
        self.exchange.refresh()
        return find_differences(self.exchange.collect_values(), CRITICAL_KEYS)
