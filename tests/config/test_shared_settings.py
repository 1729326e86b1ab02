"""The marks of the schema."""

import msgspec

from dynamo.config import Config
from dynamo.config.environment import VARIABLES
from dynamo.config.shared_settings import list_settings
from dynamo.kernel.settings import Seconds, Shared


class Section(msgspec.Struct):
    marked: Shared[Seconds] = 1.0
    unmarked: Seconds = 1.0


def test_each_setting_is_marked() -> None:
    marks = {setting.key: setting.mark for setting in list_settings(Config)}
    assert set(VARIABLES.values()) <= set(marks)
    unmarked = [key for key, mark in marks.items() if not mark]
    assert unmarked == [], "Wrap the type of each in Local, Shared or Critical."


def test_a_unit_is_not_a_mark() -> None:
    assert [setting.mark for setting in list_settings(Section)] == ["shared", ""]
