"""Validates documents in AWS's JSON forms with the node's parsers, and locates their errors."""

import json
import re
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from dynamo.api.settings import CorsRule, NewCorsRule
from dynamo.cli.apply.rules.yaml_tree import FileError, Value, parse_tree
from dynamo.errors import BadRequest, CallersFault
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_policy import (
    POLICY_BYTES_MAX,
    parse_document,
    parse_identity_policy,
)
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.lifecycle.aws_format import rules_from_json
from dynamo.features.lifecycle.rules import LifecycleRule
from dynamo.text.decoding import parse_json
from dynamo.text.json_text import compact_json

_LISTS = ("Statement", "Rules", "CORSRules")


class _AwsCorsRule(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    origins: tuple[str, ...] = msgspec.field(name="AllowedOrigins")
    methods: tuple[str, ...] = msgspec.field(name="AllowedMethods")
    headers: tuple[str, ...] = msgspec.field(name="AllowedHeaders", default=())
    exposed: tuple[str, ...] = msgspec.field(name="ExposeHeaders", default=())
    max_age_s: int | None = msgspec.field(name="MaxAgeSeconds", default=None)
    id: str = msgspec.field(name="ID", default="")


class _AwsCors(msgspec.Struct, forbid_unknown_fields=True):
    rules: list[_AwsCorsRule] = msgspec.field(name="CORSRules")


def read_document[T](value: Value, parse: Callable[[Any], T], source: str = "") -> T:
    """Return `parse` of a document that is given as YAML or as JSON text.

    `source` names the file from which the text was read.
    """
    if isinstance(value.content, dict) and value.content.keys() in ({"Policy"}, {"policy"}):
        [value] = value.content.values()  # The AWS CLI and `--json` print a policy's text so.
    if not isinstance(value.content, str):
        return _parse_tree(value, parse)
    text = value.text()
    try:
        parse_json(text)
        # In valid JSON, a tab is mere whitespace.
        tree = parse_tree(text.replace("\t", " "))
        is_object = isinstance(tree.content, dict)
        return read_document(tree, parse) if is_object else _parse_tree(tree, parse)
    except ValueError as error:
        raise value.error(f"{source or value.name} is not valid JSON. It {error}.") from None
    except FileError as error:
        raise value.error(f"In line {error.line} of {source or 'its JSON'}: {error}") from None


def parse_cors(document: Any) -> list[Any]:
    """Convert CORS rules to the form of the REST API. S3's console shows them as a bare list."""
    try:
        if _has_rest_form(document):
            return _encode_cors(msgspec.convert(document, list[NewCorsRule], strict=False))
        wrapped = {"CORSRules": document} if isinstance(document, list) else document
        aws_rules = msgspec.convert(wrapped, _AwsCors, strict=False).rules
    except msgspec.ValidationError as error:
        raise BadRequest("bad_settings", f"Invalid CORS rules: {error}.") from None
    return _encode_cors([CorsRule(*msgspec.structs.astuple(rule)) for rule in aws_rules])


def _has_rest_form(document: Any) -> bool:
    """Return True for rules as a plan and `dynamo bucket show --json` print them."""
    return isinstance(document, list) and any(
        isinstance(rule, dict) and "origins" in rule for rule in document
    )


def _encode_cors(rules: Sequence[CorsRule]) -> list[Any]:
    return list(json.loads(cors.encode_json_rules(rules))) if rules else []


def format_cors(rules: list[Any]) -> Any:
    """Convert CORS rules to AWS's form; the inverse of `parse_cors`."""
    values = map(msgspec.structs.astuple, msgspec.convert(rules, list[CorsRule]))
    return json.loads(msgspec.json.encode(_AwsCors([_AwsCorsRule(*rule) for rule in values])))


def parse_lifecycle(document: Any, *, is_json: bool) -> list[LifecycleRule]:
    """Parse lifecycle rules. `mc ilm export` prints those for all files without a Filter.

    In YAML, or without an ID, a person has written the rule, and may have forgotten its Filter.
    """

    def add_filter(rule: Any) -> Any:
        is_exported = isinstance(rule, dict) and "ID" in rule and "Prefix" not in rule
        return {"Filter": {}, **rule} if is_exported else rule

    document = document if isinstance(document, dict) else {"Rules": document}
    if is_json and isinstance(document.get("Rules"), list):
        document = document | {"Rules": list(map(add_filter, document["Rules"]))}
    return rules_from_json(document)


def parse_key_policy(document: Any) -> Any:
    text = encode_policy(document)
    if len(text.encode()) > POLICY_BYTES_MAX:
        raise PolicyError(f"A policy has at most {POLICY_BYTES_MAX} bytes.")
    parse_identity_policy(text)
    return document


def encode_policy(document: Any) -> str:
    text = json.dumps(document, ensure_ascii=False)
    return compact_json(document) if len(text.encode()) > POLICY_BYTES_MAX else text


def normalize_policy(policy: Any) -> dict[str, Any] | None:
    """Return a policy or its text in a form for comparisons. As in the file, fractions are text."""
    if not policy:
        return None
    document = parse_document(policy if isinstance(policy, str) else encode_policy(policy))
    return dict(json.loads(json.dumps(document), parse_float=str))


def _parse_tree[T](tree: Value, parse: Callable[[Any], T]) -> T:
    document = tree.as_json()
    try:
        return parse(document)
    except CallersFault as error:
        message = str(error)
    # The parsers know no lines. Find the first rule that is invalid alone, and in it the innermost
    # element that the message names.
    culprit = tree
    for name in _LISTS if isinstance(tree.content, dict) else ():
        if name in document and _find_error(parse, document | {name: []}) != message:
            rules = tree.fields()[name].items()
            errors = ((r, _find_error(parse, document | {name: [r.as_json()]})) for r in rules)
            culprit = next((rule for rule, error in errors if error), tree)
    words = re.findall(r"[\w:*]+", message.partition(". ")[0])
    mentions = [value for value in culprit.walk() if value.name in words]
    raise (mentions[0] if mentions else culprit).error(message)


def _find_error(parse: Callable[[Any], object], document: Any) -> str:
    try:
        parse(document)
    except CallersFault as error:
        return str(error)
    return ""
