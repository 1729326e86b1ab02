"""Describes a change of settings, for responses, plans and the audit log."""

from typing import Any, Literal

import msgspec

WarningKind = Literal[
    "deletes_sooner",
    "opens_more",
    "lowers_redundancy",
    "weakens_protection",
    "no_effect",
    "irreversible",
    "lacks_space",
]


class SettingChange(msgspec.Struct, frozen=True):
    """The old and the new value of a setting, without secrets. Null means that it is not set."""

    setting: str
    old: Any
    new: Any


class ChangeWarning(msgspec.Struct, frozen=True):
    """A consequence of a change that its author may not intend."""

    kind: WarningKind
    setting: str
    message: str
