"""Parses the file of `dynamo apply`. Settings get the names and values of the REST API."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Literal, NamedTuple

import attrs
from msgspec import UNSET

from dynamo.api.erasure_coding import AFTER_S_MAX
from dynamo.api.keys import KeyJson
from dynamo.api.limits import REPLICAS_MAX
from dynamo.api.settings import DAYS_MAX, OldVersions, Settings
from dynamo.cli.apply.rules import documents
from dynamo.cli.apply.rules.mappings import READERS, SWITCH, read_keyword
from dynamo.cli.apply.rules.yaml_tree import Value, parse_tree
from dynamo.cli.settings_preview import preview_change
from dynamo.cli.version_retention import list_earlier_expiries
from dynamo.errors import BadRequest, CallersFault
from dynamo.features.access.rules.bucket_rules import parse_new_policy
from dynamo.features.access.rules.entries import PREFIX_BYTES_MAX, RIGHTS
from dynamo.features.erasure_coding.rules.scheme import parse_code_setting
from dynamo.features.lifecycle.aws_format import rules_to_json
from dynamo.features.lifecycle.rules import LIFECYCLE, decode_rules, encode_rules
from dynamo.features.lifecycle.settings import change_rules, describe_rules
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, BucketProperties
from dynamo.kernel.model.names import check_bucket
from dynamo.text import quantities
from dynamo.text.bucket_kinds import S3_PROPERTIES
from dynamo.text.decoding import BadText, decode_text
from dynamo.text.keys import ID_RULE, SECRET_RULE, is_key_id, is_key_secret
from dynamo.text.timestamps import read_deadline, timestamp

ALL_BUCKETS = "*"
RAW_PREFIX = "raw_prefix"

FileReader = Callable[[str], bytes]
"""Returns the content of a file that the declaration names, or raises `OSError`."""


class Grant(NamedTuple):
    right: str
    bucket: str
    prefix: str = ""

    def __str__(self) -> str:
        return f"{self.right} {self.bucket}/{self.prefix}"


@attrs.frozen
class Entry:
    """A declared bucket or key. `settings` has only what the file names."""

    kind: Literal["bucket", "key"]
    name: str
    """The name of a bucket, or the ID of a key."""

    settings: Mapping[str, Any]
    source: Value
    secret: str | None = attrs.field(default=None, repr=False)
    raw_grants: frozenset[Grant] = frozenset()
    """The grants that are written as `{raw_prefix: BUCKET/PREFIX}`."""

    def line_of(self, setting: str) -> int:
        fields = self.source.fields()
        return (fields.get(setting) or fields.get(f"{setting}_file") or self.source).line

    def find_fixed_difference(self, key: KeyJson) -> str:
        """Return a setting that differs from an existing key's and cannot change, or ""."""
        fixed = {"name": key.name, "create_buckets": key.create_buckets}
        return next(
            (name for name, old in fixed.items() if self.settings.get(name, old) != old), ""
        )

    @property
    def subject(self) -> str:
        key_id = "" if self.name == self.source.name else f" ({self.name})"
        return f"{self.kind} {self.source.name}{key_id}"

    @property
    def is_revoked(self) -> bool:
        return bool(self.settings.get("revoked"))

    @property
    def grants(self) -> list[Grant]:
        return [grant for right in RIGHTS for grant in self.settings.get(right, ())]


@attrs.frozen
class Declaration:
    buckets: Mapping[str, Entry]
    keys: Mapping[str, Entry]

    def list_ambiguous_points(self) -> list[tuple[int, str]]:
        """Return the line and a warning for each value such as "2.000GB"."""
        return [
            (value.line, warning)
            for bucket in self.buckets.values()
            for name, value in bucket.source.fields().items()
            if name in ("max", "code_after") and isinstance(value.content, str)
            if (warning := quantities.describe_ambiguous_point(value.content))
        ]

    def list_named_buckets(self) -> list[str]:
        """Return the buckets that are declared or have a declared grant."""
        granted = (grant.bucket for key in self.keys.values() for grant in key.grants)
        return list(dict.fromkeys((*self.buckets, *(n for n in granted if n != ALL_BUCKETS))))


def _read_integer(text: str, lowest: int, highest: int) -> int:
    if not lowest <= (number := quantities.read_integer(text)) <= highest:
        raise ValueError(f"must be {lowest} to {highest}")
    return number


def _read_quota(text: str) -> int:
    return _read_integer(str(quantities.read_size(text)), 0, 2**63 - 1)


def _read_retention(text: str) -> dict[str, int | None]:
    quantities.refuse_ambiguous_retention(text)
    days, rest_s = divmod(quantities.read_duration(text), quantities.DAY_S)
    if rest_s or not 0 < days <= DAYS_MAX:
        raise ValueError("takes whole days, such as 30d or 4w")
    return {"days": int(days), "kept": None}


def _read_code_age(text: str) -> int:
    return _read_integer(str(round(quantities.read_duration(text))), 0, AFTER_S_MAX)


def _read_name(text: str) -> str:
    if len(text) > 255:
        raise ValueError("has more than 255 characters")
    return text


def _read_expiry(text: str) -> str:
    """Read a time that is the same for every run, on every machine. A date begins in UTC."""
    if not re.match("[0-9]{4}-[0-9]{2}-[0-9]{2}", text):
        raise ValueError("takes a fixed time, such as 2027-01-31 or 2027-01-31T12:00:00Z")
    time = text if ":" in text else f"{text}T00:00:00Z"
    try:
        return timestamp(read_deadline(time, 0, is_local=False))
    except ValueError:
        raise ValueError(
            "takes a valid date, or a time with a zone: 2027-01-31T12:00:00Z"
        ) from None


_read_count = partial(_read_integer, lowest=1, highest=REPLICAS_MAX)
_Option = tuple[Mapping[str, Any], Callable[[str], Any] | None]
"""The keywords of a setting with their values, and the function that reads any other text."""

_BUCKET_OPTIONS: dict[str, _Option] = {
    "n": ({"default": None}, _read_count),
    "r": ({"default": None, "quorum": "quorum"}, _read_count),
    "w": ({"default": None, "quorum": "quorum"}, _read_count),
    "conflicts": ({"siblings": "siblings", "latest": "latest"}, None),
    "quorum": ({"default": None, "sloppy": "sloppy", "strict": "strict"}, None),
    "public": ({"no": None, "false": None, "read": "read", "list": "list"}, None),
    "max": ({"none": None}, _read_quota),
    "versioning": ({**SWITCH, "paused": "paused"}, None),
    "object_lock": (SWITCH, None),
    "keep_old": ({"always": None}, _read_retention),
    "encryption": (SWITCH, None),
    "code": ({"off": "off"}, lambda text: parse_code_setting(text.replace(" ", ""), 0).code),
    "code_after": ({"0": 0}, _read_code_age),
}
_BUCKET_DOCUMENTS = ("cors", "lifecycle", "policy")

BUCKET_SETTINGS = (*_BUCKET_OPTIONS, *_BUCKET_DOCUMENTS, *READERS)
"""The names in a bucket's entry, in the order of a plan."""

_KEY_OPTIONS: dict[str, _Option] = {
    "name": ({}, _read_name),
    "create_buckets": (SWITCH, None),
    "observe": (SWITCH, None),
    "expires": ({"never": None, "none": None}, _read_expiry),
    "revoked": (SWITCH, None),
    "secret_optional": (SWITCH, None),
}
_SECRET_SOURCES = ("secret_env", "secret_file")


def parse_declaration(text: str, environ: Mapping[str, str], read_file: FileReader) -> Declaration:
    """Parse and validate a whole file. Raises `FileError`."""
    root = parse_tree(text)
    # As in Compose, sections named x-… hold anchors.
    fields = {name: value for name, value in root.fields().items() if not name.startswith("x-")}
    sections = attrs.evolve(root, content=fields).fields(("buckets", "keys"))
    if not sections:
        raise root.error("The file has neither `buckets:` nor `keys:`.")
    buckets, keys = (sections[n].fields() if n in sections else {} for n in ("buckets", "keys"))
    return Declaration(
        {name: _read_bucket(value, read_file) for name, value in buckets.items()},
        {name: _read_key(value, environ, read_file) for name, value in keys.items()},
    )


def _read_bucket(bucket: Value, read_file: FileReader) -> Entry:
    def parse_policy(document: Any) -> Any:
        parse_new_policy(documents.encode_policy(document), bucket.name)
        return document

    _check_bucket_name(bucket.name, bucket)
    fields = bucket.fields([*BUCKET_SETTINGS, *(f"{name}_file" for name in _BUCKET_DOCUMENTS)])
    parsers: dict[str, Callable[[Any], Any]] = {
        "cors": documents.parse_cors,
        "lifecycle": partial(documents.parse_lifecycle, is_json="lifecycle_file" in fields),
        "policy": parse_policy,
    }
    settings = _read_options(fields, _BUCKET_OPTIONS)
    settings |= _read_documents(fields, parsers, read_file)
    settings |= {name: _read_mapping(bucket, fields[name]) for name in READERS if name in fields}
    for name, need in (("default_retention", "object_lock"), ("object_lock", "versioning")):
        if settings.get(name) and settings.setdefault(need, True) is not True:
            raise fields[need].error(f"{name} needs `{need}: true`.")
    for name in ("r", "w"):
        if isinstance(settings.get(name), int) and settings[name] > (settings.get("n") or 1 << 30):
            raise fields[name].error(f"{name} cannot be more than n.")
    if settings.get("versioning") and settings.get("conflicts") == "siblings":
        raise fields["conflicts"].error("A bucket with versioning cannot keep siblings.")
    if "code_after" in settings and settings.get("code", "off") == "off":
        raise fields["code_after"].error("code_after needs a code, such as 4+2.")
    if "cors" in settings:
        settings["cors"] = settings["cors"] or []
    if "lifecycle" in settings:
        settings["lifecycle"] = _join_lifecycle(settings, fields)
    if len(json.dumps(settings, ensure_ascii=False).encode()) > DOCUMENTS_BYTES_MAX:
        raise bucket.error(f"The rules of a bucket have at most {DOCUMENTS_BYTES_MAX} bytes.")
    return Entry("bucket", bucket.name, settings, bucket)


def _read_mapping(bucket: Value, value: Value) -> Any:
    """Return a setting as the node would store it, and refuse it if the node would."""
    body = {**S3_PROPERTIES, "versioning": "on", value.name: READERS[value.name](value)}
    try:
        return preview_change(bucket.name, None, body).state[value.name]
    except CallersFault as error:
        raise value.error(str(error)) from None


def _join_lifecycle(settings: dict[str, Any], fields: Mapping[str, Value]) -> dict[str, Any]:
    """Return all lifecycle rules of a bucket. `keep_old` becomes one of them."""
    rules = settings["lifecycle"] or []
    if "keep_old" in settings:
        properties = BucketProperties().with_documents(0, {LIFECYCLE: encode_rules(rules)})
        retention = settings.pop("keep_old")
        own_retention, _, other_rules = describe_rules(properties)
        declared = Settings(lifecycle=rules_to_json(rules), other_rules=other_rules)
        expiries = list_earlier_expiries(declared, retention and retention["days"])
        if own_retention or any(expiry.is_bucket_wide for expiry in expiries):
            raise fields["keep_old"].error("A lifecycle rule expires old versions too. Keep one.")
        if retention:
            texts = change_rules(properties, OldVersions(retention["days"]), UNSET)
            rules = decode_rules(texts[LIFECYCLE])
    return rules_to_json(rules)


def _read_key(key: Value, environ: Mapping[str, str], read_file: FileReader) -> Entry:
    if not is_key_id(key.name):
        raise key.error(f"The ID of a key is {ID_RULE}.")
    fields = key.fields([*_SECRET_SOURCES, *RIGHTS, *_KEY_OPTIONS, "policy", "policy_file"])
    settings = _read_options(fields, _KEY_OPTIONS)
    if settings.get("revoked"):
        # The rest of the entry may stay, although its secret and its buckets are gone.
        return Entry("key", key.name, {"revoked": True}, key)
    settings |= _read_documents(fields, {"policy": documents.parse_key_policy}, read_file)
    raw_grants = set[Grant]()
    for right in fields.keys() & RIGHTS:
        items = fields[right].items()
        settings[right] = list(dict.fromkeys(map(_read_grant, items)))
        raw_grants.update(_read_grant(item) for item in items if _is_marked_raw(item))
    sources = [fields[name] for name in _SECRET_SOURCES if name in fields]
    if len(sources) > 1:
        raise sources[1].error("Give either secret_env or secret_file.")
    if settings.pop("secret_optional", False) and "secret_env" in fields:
        sources = [source for source in sources if source.text() in environ]
    secret = _read_secret(sources[0], environ, read_file) if sources else None
    return Entry("key", key.name, settings, key, secret, frozenset(raw_grants))


def _read_options(fields: Mapping[str, Value], options: Mapping[str, _Option]) -> dict[str, Any]:
    settings = {}
    for name in (name for name in options if name in fields):
        keywords, read = options[name]
        text = fields[name].text()
        if read is None or text.lower() in keywords:
            settings[name] = read_keyword(fields[name], keywords)
        else:
            try:
                settings[name] = read(text)
            except BadRequest as error:
                raise fields[name].error(str(error)) from None
            except ValueError as error:
                alternatives = "".join(f", or {keyword}" for keyword in keywords)
                raise fields[name].error(f"{name} {error}{alternatives}.") from None
    return settings


def _read_documents(
    fields: Mapping[str, Value], parsers: Mapping[str, Callable[[Any], Any]], read_file: FileReader
) -> Iterator[tuple[str, Any]]:
    """Yield the named documents. One that is declared as `none` is None."""
    for name, parse in parsers.items():
        if path := fields.get(f"{name}_file"):
            if name in fields:
                raise path.error(f"Give either {name} or {name}_file.")
            value = Value(name, path.line, _read_text(path, read_file), is_quoted=True)
            yield name, documents.read_document(value, parse, path.text())
        elif name in fields:
            is_none = fields[name].content == "none"
            yield name, None if is_none else documents.read_document(fields[name], parse)


def _is_marked_raw(value: Value) -> bool:
    return isinstance(value.content, dict) and value.content.keys() == {RAW_PREFIX}


def _read_grant(value: Value) -> Grant:
    if _is_marked_raw(value):
        value = attrs.evolve(value.fields()[RAW_PREFIX], name=value.name)
    if value.is_blank or not isinstance(value.content, str):
        raise value.error(f"{value.name} takes a list like [photos, logs/2026/], or [] for none.")
    bucket, _, prefix = value.content.removeprefix("s3://").partition("/")
    _check_bucket_name(bucket, value)
    if prefix and value.name == "owner":
        raise value.error("Ownership applies to a whole bucket, so it takes no prefix.")
    if len(prefix.encode()) > PREFIX_BYTES_MAX or "\0" in prefix:
        raise value.error(f"A prefix has at most {PREFIX_BYTES_MAX} bytes and no NUL character.")
    if prefix.endswith("*"):
        raise value.error("A grant takes a prefix, not a pattern. Remove the *.")
    return Grant(value.name, bucket, prefix)


def _check_bucket_name(name: str, value: Value) -> None:
    try:
        check_bucket(name)
    except BadRequest as error:
        raise value.error(str(error)) from None


def _read_secret(source: Value, environ: Mapping[str, str], read_file: FileReader) -> str:
    if source.name == "secret_file":
        label = "The secret file"
        text = _read_text(source, read_file)
    elif source.text().startswith("$"):
        raise source.error("secret_env takes the name of a variable, without a $.")
    else:
        # Anything but a usual name may be the secret itself.
        is_name = re.fullmatch("[A-Z]{1,12}|[A-Z0-9]*(_[A-Z0-9]*)+", source.text())
        label = f"The variable {source.text()}" if is_name else "The variable of secret_env"
        if source.text() not in environ:
            raise source.error(f"{label} is not set. Export it with the key's secret.")
        text = environ[source.text()]
    if not is_key_secret(secret := text.strip()):
        problem = "has no valid secret" if secret else "is empty"
        raise source.error(f"{label} {problem}. A secret is {SECRET_RULE}.")
    return secret


def _read_text(path: Value, read_file: FileReader) -> str:
    try:
        return decode_text(read_file(path.text()))
    except BadText as error:
        raise path.error(f"The {path.name} {error}.") from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "invalid path"
        raise path.error(
            f"The {path.name} cannot be read ({reason}). A relative path begins at this file's "
            "folder."
        ) from None
