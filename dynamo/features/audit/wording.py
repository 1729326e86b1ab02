"""The words for an entry in its JSON form. The command and the console show the same ones."""

from collections.abc import Mapping
from typing import Any

from dynamo.text.phrases import format_access_key

ID_CHARS = 8
"""Key ID characters to show, enough to distinguish keys with the same name."""

_BUCKET_ACTIONS = {
    ("PUT /v1/buckets/<bucket>", 201): "create bucket",
    ("POST /create/bucket/", 200): "create bucket",
    ("PUT /v1/buckets/<bucket>", 200): "confirm bucket",
    ("PATCH /v1/buckets/<bucket>", 200): "change bucket",
    ("POST /v1/deleted-buckets/<bucket>/undelete", 204): "undelete bucket",
    ("POST /v1/deleted-buckets/<bucket>/purge", 204): "purge bucket",
}


def describe_action(entry: Mapping[str, Any]) -> tuple[str, str]:
    """Return what was done, such as "delete version", and to what."""
    action = entry["action"]
    target = entry.get("file") or entry["target"]
    if action == "PUT /v1/buckets/<bucket>" and entry["status"] == 200 and entry.get("changes"):
        return "change bucket", target  # The entry is from before PATCH.
    if bucket_action := _BUCKET_ACTIONS.get((action, entry["status"])):
        return bucket_action, target
    if action == "PUT /v1/buckets/<bucket>/settings":
        settings = ", ".join(change["setting"] for change in entry.get("changes", ()))
        return f"change {settings or 'settings'}", target
    if entry["kind"] in ("delete", "expiry"):
        if not target.partition("/")[2]:
            return "delete bucket", target
        return "delete version" if "version" in entry else "delete", target
    method, _, route = action.partition(" ")
    if not route:  # An action of S3.
        return action, target
    if entry["target"].startswith("/"):
        return method, entry["target"]
    return method, f"{route.partition('/<')[0]}: {entry['target']}"


def describe_client(entry: Mapping[str, Any]) -> str:
    """Return who made a request, such as "ann at Keycloak (Ann) as app (DKABCDEF…)"."""
    key = entry["key"]
    name = entry.get("name", "")
    if name not in ("", key) and len(key) > 2 * ID_CHARS:
        key = shorten_key_id(key)
    client = format_access_key(key, name)
    return f"{describe_holder(entry)} as {client}" if "subject" in entry else client


def describe_holder(entry: Mapping[str, Any]) -> str:
    issuer = f" at {entry['issuer_name']}" if "issuer_name" in entry else ""
    display_name = f" ({entry['display_name']})" if "display_name" in entry else ""
    return f"{entry['subject']}{issuer}{display_name}"


def shorten_key_id(key_id: str) -> str:
    return f"{key_id[:ID_CHARS]}…"
