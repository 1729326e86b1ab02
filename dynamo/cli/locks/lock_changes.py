"""The changes that a command can ask for, and what each does to an existing lock.

Locks are in their JSON form. A retention that has ended counts as None.
"""

from datetime import datetime
from typing import Any, Literal, NamedTuple

import msgspec

from dynamo import api
from dynamo.api.locks import (
    LegalHoldChange,
    LockQuery,
    NewRetention,
    RetentionChangeJson,
    VersionLegalHold,
    VersionRetentionJson,
)
from dynamo.api.route import Call
from dynamo.cli.locks.confirmation import Json, describe_compliance
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.paths import StoredPath
from dynamo.features.object_lock.periods import format_end
from dynamo.features.object_lock.rules import Retention, can_change_retention

LockName = Literal["retention", "legal-hold"]


class RetentionChange(NamedTuple):
    lock: Json | None
    bypass: bool
    now: float

    def make_call(self, file: StoredPath, query: LockQuery) -> Call[VersionRetentionJson]:
        retention = msgspec.convert(self.lock, NewRetention) if self.lock else None
        return api.locks.put_retention(*file, query, RetentionChangeJson(retention, self.bypass))

    @property
    def label_if_met(self) -> str:
        return "Already retained at least as long" if self.lock else "Already without a retention"

    def is_met_by(self, old: Json | None) -> bool:
        """Return True if `old` is this retention, or a stronger one that is not bypassed."""
        if old is None or self.lock is None:
            return old is self.lock
        if self.bypass and old["mode"] == "GOVERNANCE":
            return _decode(old) == _decode(self.lock)
        return _decode(old).covers(_decode(self.lock))

    def find_refusal(self, old: Json | None) -> Failure | None:
        """Return the error with which a node would protect `old`."""
        if old is None:
            return None
        new = None if self.lock is None else _decode(self.lock)
        if can_change_retention(_decode(old), new, int(self.now * 1000), bypass=self.bypass):
            return None
        advice = "Only --bypass-governance allows this change."
        if old["mode"] == "COMPLIANCE":
            advice = "That can only be extended, with --mode compliance."
        return Failure(t"It has {describe_lock('retention', old, self.now)}. {advice}", EXIT_DENIED)

    def shortens(self, old: Json | None) -> bool:
        if old is None or self.lock is None:
            return False
        return _decode(self.lock).until_ms < _decode(old).until_ms

    def format_prompt(self, subject: str) -> str:
        if self.lock is None:
            return f"Remove the retention of {subject}?"
        period = f"until {format_end(self.lock['until'], self.now)}"
        if self.lock["mode"] == "COMPLIANCE":
            return f"{describe_compliance(subject, period)} Continue?"
        return f"Retain {subject} in GOVERNANCE mode {period}?"


class HoldChange(NamedTuple):
    lock: bool

    def make_call(self, file: StoredPath, query: LockQuery) -> Call[VersionLegalHold]:
        return api.locks.put_legal_hold(*file, query, LegalHoldChange(self.lock))

    @property
    def label_if_met(self) -> str:
        return "Already held" if self.lock else "Already without a hold"

    def is_met_by(self, old: bool) -> bool:
        return old == self.lock

    def find_refusal(self, old: bool) -> Failure | None:
        return None

    def shortens(self, old: bool | None) -> bool:
        return False

    def format_prompt(self, subject: str) -> str:
        action = "Place a legal hold on" if self.lock else "Release the legal hold of"
        return f"{action} {subject}?"


LockChange = RetentionChange | HoldChange


def describe_lock(name: LockName, lock: Any, now: float) -> str:
    if name == "legal-hold":
        return f"legal hold {'on' if lock else 'off'}"
    if lock is None:
        return "no retention"
    state = "until" if lock.get("active", True) else "ended"
    return f"{lock['mode']} retention {state} {format_end(lock['until'], now)}"


def _decode(retention: Json) -> Retention:
    until_ms = round(datetime.fromisoformat(retention["until"]).timestamp() * 1000)
    return Retention(retention["mode"], until_ms)
