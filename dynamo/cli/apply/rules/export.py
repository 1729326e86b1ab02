"""Writes the state of a cluster as a file for `dynamo apply`. Default values are left out."""

import re
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any

import attrs
import yaml
from msgspec.structs import replace

from dynamo.api.keys import KeyJson
from dynamo.cli.apply.rules.declaration import ALL_BUCKETS, RAW_PREFIX, Grant, parse_declaration
from dynamo.cli.apply.rules.documents import format_cors, normalize_policy
from dynamo.cli.apply.rules.mappings import BLOCK_FLAGS
from dynamo.cli.apply.rules.plan import make_plan
from dynamo.cli.apply.rules.state import OPAQUE_POLICY, Json, State, list_grants, read_key_policy
from dynamo.cli.apply.rules.yaml_tree import FileError
from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.entries import RIGHTS
from dynamo.features.access.rules.grant_review import is_raw_prefix
from dynamo.kernel.model.formats.settings import APPLY_FIELDS
from dynamo.text.bucket_kinds import S3_PROPERTIES, is_s3_bucket_name
from dynamo.text.phrases import escape_control_chars, render_names

_LINE_CHARS = 100

_LIMITS = {"write": 1, "read": 2, "public": 2}
"""The settings that are in force only if all that allows more is declared, widest first."""


@attrs.frozen
class Export:
    text: str
    warnings: list[str]
    """What the cluster has and the text lacks. The text begins with these as comments."""


def export_state(state: State) -> Export:
    """Return a file that changes nothing in a cluster with `state`, which has all buckets."""
    exporter = _Exporter(state)
    buckets = dict(exporter.export_buckets())
    keys = dict(exporter.export_keys())
    comments = "".join(f"# {ascii(warning)[1:-1]}\n" for warning in exporter.warnings)
    return Export(comments + _dump({"buckets": buckets, "keys": keys}), exporter.warnings)


@attrs.define
class _Exporter:
    state: State
    warnings: list[str] = attrs.field(factory=list)

    def export_buckets(self) -> Iterator[tuple[str, Json]]:
        for name, bucket in sorted(self.state.buckets.items()):
            if not self._is_faithful("buckets", name, {}):
                self.warnings.append(f"The file cannot name the bucket {name}, and lacks it.")
                continue
            fields, omissions = self._select("buckets", name, _format_bucket(name, bucket))
            self._report(
                f"bucket {name}", omissions + self.state.survey.other_settings.get(name, [])
            )
            principals = parse_policy(bucket["policy"], name).key_ids if "policy" in fields else ()
            if revoked_ids := sorted(set(principals).difference(self.state.keys)):
                self.warnings.append(
                    f"The policy of {name} names revoked keys, so another cluster refuses it. "
                    f"Remove {render_names(revoked_ids)} from it."
                )
            yield name, fields

    def export_keys(self) -> Iterator[tuple[str, Json]]:
        variables = _name_variables(self.state.keys)
        for key_id, key in sorted(self.state.keys.items()):
            if not self._is_faithful("keys", key_id, {}):
                reason = "It is disabled" if key.disabled else "No entry can describe it"
                self.warnings.append(f"The file lacks the key {key_id}. {reason}.")
                continue
            fields, omissions = self._select("keys", key_id, _format_key(key))
            if read_key_policy(key) == OPAQUE_POLICY:
                omissions.append("policy")
            if any(grant.bucket == ALL_BUCKETS for grant in key.rights):
                omissions.append("grants in the bucket named *")
            self._report(f"key {key_id}", omissions + (["email"] if key.email else []))
            if "policy" in omissions:
                # Without its Deny statements, a copy of the key might be allowed more.
                self.warnings.append(f"The file cannot create the key {key_id} without its policy.")
            else:
                fields = {"secret_env": variables[key_id], "secret_optional": True, **fields}
            yield key_id, fields

    def _report(self, subject: str, omissions: list[str]) -> None:
        if omissions:
            self.warnings.append(
                f"The file lacks these settings of the {subject}: {', '.join(omissions)}."
            )

    def _select(self, section: str, name: str, fields: Json) -> tuple[Json, list[str]]:
        """Return the settings that a file can express, and the names of the others."""
        if self._is_faithful(section, name, fields):
            return fields, []
        selection: dict[str, Any] = {}
        for setting in sorted(fields, key=lambda setting: _LIMITS.get(setting, 0)):
            if self._is_faithful(section, name, selection | {setting: fields[setting]}):
                selection[setting] = fields[setting]
        omissions = [setting for setting in fields if setting not in selection]
        return {setting: fields[setting] for setting in fields if setting in selection}, omissions

    def _is_faithful(self, section: str, name: str, fields: Json) -> bool:
        """Return True if an entry is read back, and then changes nothing."""
        try:
            declaration = parse_declaration(_dump({section: {name: fields}}), {}, lambda _: b"")
        except FileError:
            return False
        keys = {name: self.state.keys[name]} if section == "keys" else {}
        plan = make_plan(declaration, attrs.evolve(self.state, keys=keys), force=False)
        is_named = name in declaration.buckets or name in declaration.keys
        return is_named and not (plan.steps or plan.blockers or plan.unmet)


def _format_bucket(name: str, bucket: Json) -> Json:
    fields = {
        setting: bucket[setting] or "default"
        for setting, value in S3_PROPERTIES.items()
        if bucket[setting] != value or not is_s3_bucket_name(name)
    }
    block = bucket.get("public_access_block")
    is_coded = bucket["code"] != "off"
    converted_fields = {
        "max": None if bucket["max_bytes"] is None else _format_size(bucket["max_bytes"]),
        "versioning": {"on": True, "paused": "paused"}.get(bucket["versioning"]),
        "object_lock": bucket["locks"],
        "default_retention": _drop_empty(bucket["default_retention"] or {}),
        "code": is_coded and bucket["code"],
        "code_after": is_coded and (f"{bucket['after_s']}s" if bucket["after_s"] else "0"),
        "public_access_block": block and {label: block[f] for label, f in BLOCK_FLAGS.items()},
        "tags": bucket.get("tags"),
        "website": bucket["website"],
        "cors": bucket["cors"] and format_cors(bucket["cors"]),
        "lifecycle": bucket["lifecycle"]["Rules"] and bucket["lifecycle"],
        "policy": normalize_policy(bucket["policy"]),
        "keep_old": None,  # It is one of the lifecycle rules.
    }
    for setting, field in APPLY_FIELDS.items():
        if setting not in S3_PROPERTIES and setting not in converted_fields:
            fields[setting] = bucket.get(field)
    return _drop_empty(fields | converted_fields)


def _format_key(key: KeyJson) -> Json:
    # In a file, the name * would mean all buckets.
    rights = [grant for grant in key.rights if grant.bucket != ALL_BUCKETS]
    grants = sorted(set(list_grants(replace(key, rights=rights))))
    policy = read_key_policy(key)
    fields: dict[str, Any] = {
        "create_buckets": key.create_buckets,
        "observe": key.observe,
        "expires": key.expires,
    }
    for right in RIGHTS:
        fields[right] = [_format_grant(grant) for grant in grants if grant.right == right]
    fields["policy"] = policy != OPAQUE_POLICY and policy
    return ({} if key.name == key.id else {"name": key.name}) | _drop_empty(fields)


def _format_grant(grant: Grant) -> str | Json:
    place = f"{grant.bucket}/{grant.prefix}" if grant.prefix else grant.bucket
    return {RAW_PREFIX: place} if is_raw_prefix(grant.prefix) else place


def _format_size(size: int) -> str:
    for power, letter in ((4, "T"), (3, "G"), (2, "M")):
        for base, unit in ((1000, "B"), (1024, "iB")):
            if size and size % base**power == 0:
                return f"{size // base**power}{letter}{unit}"
    return f"{size}B"


def _name_variables(key_ids: Iterable[str]) -> dict[str, str]:
    """Return a distinct variable name for each key."""
    owners: dict[str, str] = {}
    for key_id in sorted(key_ids):
        stem = "SECRET_OF_" + re.sub("[^A-Z0-9]", "_", key_id.upper())
        names = (f"{stem}_{number}" if number > 1 else stem for number in count(1))
        owners[next(name for name in names if name not in owners)] = key_id
    return {key_id: name for name, key_id in owners.items()}


def _drop_empty(fields: Json) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


class _Dumper(yaml.SafeDumper):
    """Writes lists of scalars on one line, and escapes what a terminal might interpret."""

    def represent_data(self, data: Any) -> yaml.Node:
        node = super().represent_data(data)
        if isinstance(node, yaml.SequenceNode):
            node.flow_style = all(isinstance(item, yaml.ScalarNode) for item in node.value)
        elif isinstance(node, yaml.ScalarNode) and not node.value.isprintable():
            node.style = '"'
        return node


def _dump(document: Json) -> str:
    text = yaml.dump(
        document, None, _Dumper, sort_keys=False, allow_unicode=True, width=_LINE_CHARS
    )
    # PyYAML escapes only some unprintable characters. The others are in double quotes too.
    return "\n".join(map(escape_control_chars, text.split("\n")))
