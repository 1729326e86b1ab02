"""The words for an entry in its JSON form. The command and the console show the same ones."""

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.moves import find_destination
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

_KEY_ACTIONS = {
    "POST /v1/keys": "create key",
    "DELETE /v1/keys/<key_id>": "revoke key",
    "POST /v1/keys/<key_id>/rotate": "rotate key",
    "POST /v1/keys/<key_id>/disable": "disable key",
    "PUT /v1/keys/<key_id>/import": "import key",
    "PUT /v1/keys/<key_id>/expiry": "change key expiry",
    "PUT /v1/keys/<key_id>/observe": "change key",
    "PUT /v1/keys/<key_id>/policy": "change key policy",
    "PUT /v1/keys/<key_id>/inherited-policy": "change key policy",
    "DELETE /v1/keys/<key_id>/policy": "remove key policy",
}
_GRANT_ROUTES = ("/v1/buckets/<bucket>/keys/<key_id>", "/v1/keys/<key_id>/rights")


def describe_action(entry: AuditEntry) -> tuple[str, str]:
    """Return what was done, such as "delete version", and to what."""
    action = entry.action
    target = entry.file or entry.target
    if action == "PUT /v1/buckets/<bucket>" and entry.status == 200 and entry.changes:
        return "change bucket", target  # The entry is from before PATCH.
    if bucket_action := _BUCKET_ACTIONS.get((action, entry.status)):
        return bucket_action, target
    if action == "PUT /v1/buckets/<bucket>/settings":
        settings = ", ".join(change.setting for change in entry.changes)
        return f"change {settings or 'settings'}", target
    if destination := find_destination(action, entry.target):
        # A move that has not come to its delete has only the new name.
        is_whole = target != destination
        return "move", f"{target} to {destination}" if is_whole else f"to {destination}"
    if entry.kind in ("delete", "expiry"):
        if not target.partition("/")[2]:
            return "delete bucket", target
        return "delete version" if entry.version else "delete", target
    method, _, route = action.partition(" ")
    if not route:  # An action of S3.
        return action, target
    if route in _GRANT_ROUTES:
        return "allow" if method == "PUT" else "disallow", _describe_grants(entry)
    if action in _KEY_ACTIONS and entry.kind != "request":  # That is a dry run.
        return _KEY_ACTIONS[action], _describe_key(
            entry.target_key, entry.target_name
        ) or entry.target
    if entry.target.startswith("/"):
        return method, entry.target
    return method, f"{route.partition('/<')[0]}: {entry.target}"


def _describe_grants(entry: AuditEntry) -> str:
    """Return a text such as "read in docs/2026/ for app"."""
    target = entry.target
    if not (grantee := _describe_key(entry.target_key, entry.target_name)):
        return target
    if not target.startswith("/"):
        return target.removesuffix(entry.target_key) + grantee
    removals = (change.old for change in entry.changes)
    grants = [grant for old in removals if isinstance(old, list) for grant in old]
    text = ", ".join(grant.replace(" ", " in ", 1) for grant in grants)
    return f"{text or 'in ' + (entry.file or '*/')} for {grantee}"


def describe_client(entry: AuditEntry) -> str:
    """Return who made a request, such as "ann at Keycloak (Ann) as app (DKABCDEF…)"."""
    client = _describe_key(entry.key, entry.name)
    if claimed_key := _describe_key(entry.claimed_key, entry.claimed_name):
        client += f" claiming {claimed_key}"
    return f"{describe_holder(entry)} as {client}" if entry.subject else client


def _describe_key(key: str, name: str) -> str:
    """Return the name and the ID in the fields whose names begin with `role`, or ""."""
    if name not in ("", key) and len(key) > 2 * ID_CHARS:
        key = shorten_key_id(key)
    return format_access_key(key, name)


def describe_holder(entry: AuditEntry) -> str:
    issuer = f" at {entry.issuer_name}" if entry.issuer_name else ""
    display_name = f" ({entry.display_name})" if entry.display_name else ""
    return f"{entry.subject}{issuer}{display_name}"


def shorten_key_id(key_id: str) -> str:
    return f"{key_id[:ID_CHARS]}…"
