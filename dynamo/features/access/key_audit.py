"""Adds the old and new values of access keys and grants to a request's audit entry."""

from typing import Any

import attrs
import msgspec

from dynamo.features.access.rules.entries import KeyPolicy, Right, StoredKey
from dynamo.features.access.rules.policy_changes import list_key_policy_warnings
from dynamo.http.request import Request
from dynamo.text.setting_changes import SettingChange
from dynamo.text.timestamps import timestamp


@attrs.frozen
class KeyChangeRecorder:
    _request: Request
    _grants: dict[str, tuple[list[str], list[str]]] = attrs.field(factory=dict, init=False)
    """The removed and the added grants of each key."""

    def record_key(self, key_id: str, old: StoredKey | None, new: StoredKey | None) -> None:
        """Record a creation, a change or a revocation."""
        record = self._request.record_change
        if old is None or new is None:
            record(SettingChange(f"key {key_id}", old and _describe(old), new and _describe(new)))
            return
        new_values = _describe(new)
        for name, old_value in _describe(old).items():
            record(SettingChange(f"key {key_id} {name}", old_value, new_values[name]))
        if old.policy != new.policy:
            texts = (
                dict(key.policy.documents if key.policy else ()).values() for key in (old, new)
            )
            self._request.warnings = list_key_policy_warnings(key_id, *texts)
        if old.secret != new.secret:
            overlap = (
                f", the old one is valid until {timestamp(new.old_until_ms)}"
                if new.old_secret
                else ""
            )
            record(SettingChange(f"key {key_id} secret", "(hidden)", f"(replaced{overlap})"))

    def record_grant(self, grant: Right, bucket: str, *, is_added: bool) -> None:
        removals, additions = self._grants.setdefault(grant.key_id, ([], []))
        (additions if is_added else removals).append(f"{grant.right} {bucket}/{grant.prefix}")
        change = SettingChange(f"key {grant.key_id} grant", removals or None, additions or None)
        self._request.record_change(change)


def _describe(key: StoredKey) -> dict[str, Any]:
    """Return the fields that may be logged. A field that is not named here never is."""
    return {
        "name": key.name,
        "expires": None if key.expires_ms is None else timestamp(key.expires_ms),
        "create_buckets": key.create_buckets,
        "observe": key.observe,
        "disabled": key.is_disabled,
        "policy": key.policy and _describe_policy(key.policy),
    }


def _describe_policy(policy: KeyPolicy) -> Any:
    documents = {name: _decode_document(text) for name, text in policy.documents}
    if documents.keys() == {""} and not policy.session:
        return documents[""]
    return {"documents": documents, "session": _decode_document(policy.session) or None}


def _decode_document(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text
