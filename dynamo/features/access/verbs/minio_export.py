"""Reads the users and access keys in the file of `mc admin cluster iam export`.

MinIO's policies can say more than rights here. A statement that no right fits is left out and
named. But rights are coarser: whoever may get files may list them, whoever may store files may
delete them, and whoever may do all with all files of a bucket owns it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any, NamedTuple
from zipfile import ZipFile

Json = Mapping[str, Any]

FILE_BYTES_MAX = 64 * 1024 * 1024
_ARN = "arn:aws:s3:::"
_OWN_CLAIMS = {
    "accessKey",
    "parent",
    "sa-policy",
    "sessionPolicy",
    "sessionPolicy-extracted",
    "exp",
}
"""An access key with other claims belongs to a user of LDAP or OpenID."""

_EVERYTHING = {"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": f"{_ARN}*"}]}


class ImportedRight(NamedTuple):
    """A right. The name `create` stands for making buckets."""

    right: str

    bucket: str | None
    """None for all buckets."""

    prefix: str = ""

    def covers(self, other: ImportedRight) -> bool:
        """Return True if this right allows all that the other does."""
        is_wider = self.right == other.right or (self.right == "owner" and other.right != "create")
        return (
            is_wider
            and self.bucket in (None, other.bucket)
            and other.prefix.startswith(self.prefix)
        )


class ImportedKey(NamedTuple):
    """A user or an access key of MinIO."""

    id: str
    secret: str
    expires: str | None
    rights: list[ImportedRight]

    lacks: list[str]
    """A few words for each thing that MinIO has allowed, and these rights do not."""

    def __repr__(self) -> str:
        return f"ImportedKey({self.id!r})"


def read_export(archive: ZipFile) -> dict[str, Json]:
    """Return the parts of an export. Raise `KeyError` or `ValueError` if it is none."""
    parts = {}
    for name in ("policies", "users", "groups", "svcaccts", "user_mappings", "group_mappings"):
        with archive.open(f"iam-assets/{name}.json") as file:
            parts[name] = json.loads(file.read(FILE_BYTES_MAX)) or {}
    return parts


def list_keys(export: Mapping[str, Json]) -> Iterator[ImportedKey]:
    """Yield the users and access keys that are switched on. The root user is in no export."""
    users = export["users"]
    for name, user in sorted(users.items()):
        if user["status"] == "enabled":
            yield ImportedKey(
                name, user["secretKey"], None, *_translate(_policies(export, name), name)
            )
    for name, key in sorted(export["svcaccts"].items()):
        parent = key["parent"]
        is_off = key["status"] != "on" or users.get(parent, {}).get("status") == "disabled"
        if is_off or name == "site-replicator-0":
            continue
        if parent in users:
            rights, lacks = _translate(_policies(export, parent), parent)
        elif _OWN_CLAIMS.issuperset(key.get("claims") or ()):
            rights, lacks = _translate([_EVERYTHING], parent)
        else:
            rights, lacks = [], ["the rights of its user, who is not in the file"]
        if (key.get("sessionPolicy") or {}).get("Statement"):
            own, more = _translate([key["sessionPolicy"]], parent)
            rights, lacks = _simplify(_intersect(rights, own)), lacks + more
        expires = key.get("expiration") or ""
        yield ImportedKey(
            name, key["secretKey"], expires if expires > "1971" else None, rights, lacks
        )


def _policies(export: Mapping[str, Json], user: str) -> list[Json]:
    """Return the policies of a user, and those of the user's groups."""
    mappings = [export["user_mappings"].get(user)]
    for name, group in export["groups"].items():
        if group["status"] == "enabled" and user in (group["members"] or ()):
            mappings.append(export["group_mappings"].get(name))
    names = {name.strip() for each in mappings if each for name in each["policy"].split(",")}
    return [export["policies"][name] for name in sorted(names) if name in export["policies"]]


def _translate(policies: Iterable[Json], user: str) -> tuple[list[ImportedRight], list[str]]:
    """Return the rights that policies give a user, and what they allow beyond these."""
    rights: list[ImportedRight] = []
    lacks: list[str] = []
    for statement in (each for policy in policies for each in policy.get("Statement") or ()):
        actions = _as_list(statement.get("Action"))
        if statement["Effect"] != "Allow":
            if not actions or any(
                not each.startswith(("admin:", "kms:", "sts:")) for each in actions
            ):
                return [], ["all rights, because one of its policies denies something"]
            continue
        if "NotAction" in statement or "NotResource" in statement:
            lacks.append("a statement with NotAction or NotResource")
        for resource in _as_list(statement.get("Resource")):
            place = resource.removeprefix(_ARN).replace("${aws:username}", user)
            found = _find_rights(actions, place)
            if found is None or (found and statement.get("Condition")):
                lacks.append(resource + " with a condition" * bool(statement.get("Condition")))
            else:
                rights += found
    return _simplify(rights), list(dict.fromkeys(lacks))


def _find_rights(actions: list[str], place: str) -> list[ImportedRight] | None:
    """Return the rights for actions on a resource. Return None if it fits no prefix."""

    def has(action: str) -> bool:
        return any(fnmatchcase(f"s3:{action}".lower(), each.lower()) for each in actions)

    names = [
        name for name, action in (("read", "GetObject"), ("write", "PutObject")) if has(action)
    ]
    if not names and not has("DeleteObject") and not has("CreateBucket"):
        return []
    if "/" not in place and not place.endswith("*"):
        return []  # This is about a bucket itself, and not about its files.
    found = re.fullmatch(r"\*|(\*|[^*?$/]+)/([^*?$]*)\*", place)
    if found is None or (has("DeleteObject") and not has("PutObject")):
        return None
    bucket, prefix = None if found[1] in (None, "*") else found[1], found[2] or ""
    if not prefix and {"s3:*", "*"} & {*actions}:
        names = ["owner"]
    if place == "*" and has("CreateBucket"):
        names.append("create")
    return [ImportedRight(name, bucket, prefix) for name in names]


def _intersect(these: list[ImportedRight], those: list[ImportedRight]) -> Iterator[ImportedRight]:
    for one in these:
        for other in those:
            right = other.right if one.right == "owner" else one.right
            prefix = max(one.prefix, other.prefix, key=len)
            both = ImportedRight(right, one.bucket or other.bucket, prefix)
            if one.covers(both) and other.covers(both):
                yield both


def _simplify(rights: Iterable[ImportedRight]) -> list[ImportedRight]:
    unique = list(dict.fromkeys(rights))
    return [one for one in unique if not any(each != one and each.covers(one) for each in unique)]


def _as_list(value: str | list[str] | None) -> list[str]:
    return [value] if isinstance(value, str) else value or []
