"""Plans the changes of one bucket."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from shlex import quote
from typing import Any

from dynamo.features.access.rules.bucket_policy import parse_document, parse_policy
from dynamo.features.apply.rules.declaration import Entry
from dynamo.features.apply.rules.descriptions import (
    describe_change,
)
from dynamo.features.apply.rules.documents import encode_policy
from dynamo.features.apply.rules.state import Json, State
from dynamo.features.apply.rules.steps import Note, Phase, Plan, Step, make_path
from dynamo.features.lifecycle.retention import list_earlier_expiries
from dynamo.text.bucket_kinds import (
    S3_NAME_RULE,
    S3_PROPERTIES,
    advise_conversion,
    is_s3_bucket_name,
)

_PROPERTIES = ("n", "r", "w", "conflicts", "quorum", "max")
_SETTINGS = ("versioning", "keep_old", "encryption", "cors", "lifecycle")
_API_NAMES = {"max": "max_bytes", "keep_old": "old_versions", "code_after": "after_s"}
_PUBLIC_LEVELS = (None, "read", "list")
_NEW_BUCKET: Json = {
    **S3_PROPERTIES,
    "versioning": "off",
    "encryption": False,
    "cors": [],
    "lifecycle": {"Rules": []},
    "code": "off",
}


def check_bucket(bucket: Entry, state: State, force: bool) -> Iterator[Note]:
    name = bucket.name
    declared = bucket.settings
    if (current := state.buckets.get(name)) is None:
        if name in state.deleted_buckets and not force:
            yield Note(
                bucket.source.line,
                f"{name} was deleted, and `dynamo bucket undelete {quote(name)}` can still restore "
                "it. To create an empty bucket instead, add --force.",
            )
        if not is_s3_bucket_name(name) and declared.get("conflicts") != "siblings":
            yield Note(bucket.source.line, f"The name of a new S3 bucket has {S3_NAME_RULE}.")
        return
    if current["conflicts"] == "siblings":
        if declared.get("conflicts") == "latest" and not force:
            message = "keep only the newest one with `conflicts: latest`. To accept it, add --force"
            yield Note(bucket.line_of("conflicts"), f"Files in {name} with siblings {message}.")
        elif declared.get("versioning") and declared.get("conflicts") != "latest":
            message = f"Versioning requires last-write-wins, but {name} keeps siblings."
            yield Note(bucket.line_of("versioning"), f"{message} {advise_conversion(name)}")
    elif declared.get("conflicts") == "siblings" and current["versioning"] != "off":
        yield Note(bucket.line_of("conflicts"), f"{name} has versions, so it cannot keep siblings.")
    if current["locks"] and declared.get("versioning") is False:
        yield Note(bucket.line_of("versioning"), f"{name} has object lock, which needs versioning.")
    counts = {**current, **declared}
    if any(isinstance(counts[q], int) and counts[q] > (counts["n"] or counts[q]) for q in "rw"):
        yield Note(bucket.source.line, f"{name} would have an r or w above its n. Give all three.")


def check_retention(plan: Plan, bucket: Entry, current: Json) -> None:
    """Report the rules that the file does not name, and that would override its `keep_old`."""
    if "keep_old" in bucket.settings:
        for expiry in list_earlier_expiries(current, bucket.settings["keep_old"]):
            message = f"{expiry.describe()} Give {bucket.name} a `lifecycle` without it."
            notes = plan.blockers if expiry.is_bucket_wide else plan.warnings
            notes.append(Note(bucket.line_of("keep_old"), message))


def check_public(bucket: Entry, current: Json) -> Iterator[Note]:
    """Report the settings that override `public`."""
    if "public" not in bucket.settings:
        return
    if bucket.settings["public"] and current.get("public_blocked"):
        message = f"{bucket.name} stays private until you delete its public access block."
        yield Note(bucket.line_of("public"), message)
    elif not bucket.settings["public"] and current.get("public_by_policy"):
        message = f"The policy or ACL of {bucket.name} still gives anonymous clients access."
        yield Note(bucket.line_of("public"), message)


def plan_bucket(bucket: Entry, existing: Json | None, force: bool) -> Iterator[Step]:
    current = {**(existing or _NEW_BUCKET)}
    current["versioning"] = current["versioning"] == "on"
    subject = f"bucket {bucket.name}"
    path = make_path("buckets", bucket.name)

    def compare(*names: str) -> tuple[list[str], dict[str, Any]]:
        changes: list[str] = []
        body = {}
        for name in (name for name in names if name in bucket.settings):
            field = _API_NAMES.get(name, name)
            if (value := bucket.settings[name]) != current.get(field):
                changes.append(describe_change(name, current.get(field), value))
                body[field] = ("on" if value else "off") if name == "versioning" else value
        return changes, body

    changes, body = compare(*_PROPERTIES)
    if existing is None:
        yield Step(
            Phase.BUCKETS, subject, ["create", *changes], "PUT", path, {**S3_PROPERTIES, **body}
        )
    elif changes:
        yield Step(Phase.BUCKETS, subject, changes, "PUT", path, body)
    changes, body = compare(*_SETTINGS)
    if changes:
        yield Step(Phase.BUCKETS, subject, changes, "PUT", f"{path}/settings", body)
    changes, body = compare("public")
    if changes:
        old_level, new_level = (_PUBLIC_LEVELS.index(s.get("public")) for s in (current, body))
        phase = Phase.PUBLIC_ACCESS if new_level > old_level else Phase.BUCKETS
        yield Step(phase, subject, changes, "PUT", path, body)
    changes, body = compare("code", "code_after")
    if changes:
        yield Step(Phase.CODES, subject, changes, "PUT", f"{path}/code", {**body, "force": force})


def plan_bucket_policy(plan: Plan, bucket: Entry, current: Json, key_ids: Collection[str]) -> None:
    if "policy" not in bucket.settings:
        return
    old_policy = parse_document(current["policy"]) if current.get("policy") else None
    text = bucket.settings["policy"] and encode_policy(bucket.settings["policy"])
    if old_policy == (new_policy := text and parse_document(text)):
        return
    for key_id in sorted(parse_policy(text, bucket.name).key_ids) if text else ():
        if key_id not in key_ids:
            message = f"The Principal {key_id} is not an access key, or was revoked. Remove it."
            plan.blockers.append(Note(bucket.line_of("policy"), message))
    changes = [describe_change("policy", old_policy, new_policy)]
    path = make_path("buckets", bucket.name, "settings")
    subject = f"bucket {bucket.name}"
    plan.steps.append(Step(Phase.BUCKET_POLICIES, subject, changes, "PUT", path, {"policy": text}))
