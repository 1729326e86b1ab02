"""Lifecycle rules in AWS's two forms: the XML of the S3 API, and the JSON of its SDKs and CLI."""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any, Literal
from xml.etree import ElementTree

from dynamo.api.limits import KEY_BYTES_MAX
from dynamo.api.settings import DAYS_MAX, NONCURRENT_KEPT_MAX
from dynamo.features.lifecycle.rules import DAY_MS, RULES_MAX, Filter, LifecycleRule
from dynamo.features.s3.errors import (
    invalid_argument,
    invalid_request,
    malformed_xml,
    not_implemented,
)
from dynamo.features.s3.validation.documents import strip_unknown_elements
from dynamo.features.s3.xml import child_text, element, read_date
from dynamo.text.timestamps import timestamp

ID_MAX = 255
_ACTIONS = frozenset(
    ("Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")
)
_UNSET_DATE = "0001-01-01"
_WHOLE_NUMBER = re.compile(r"\s*[+-]?[0-9]{1,19}\s*")
_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")

_LIST_ITEMS = {
    name + "s": name for name in ("Rule", "Tag", "Transition", "NoncurrentVersionTransition")
}
"""The lists of the JSON form, and the XML element of their items."""

_STRUCTURES = frozenset(("Rule", "Filter", "And", "Tag", *_ACTIONS))
"""The elements that contain other elements, and no text."""

_JSON_LEVELS_MAX = 6
_IGNORED_FIELDS = ("TransitionDefaultMinimumObjectSize",)
"""The AWS CLI prints this beside the rules. It has no effect without storage classes."""


def read_rules(root: ElementTree.Element, new_id: Callable[[], str]) -> list[LifecycleRule]:
    """Parse a `LifecycleConfiguration` element. Raise `S3Error` if it is invalid."""
    rule_elements = root.findall("Rule")
    if not 0 < len(rule_elements) <= RULES_MAX:
        raise malformed_xml(f"Send 1 to {RULES_MAX} elements named Rule.")
    rules = [_read_rule(child, new_id) for child in rule_elements]
    if Counter(rule.id for rule in rules).most_common(1)[0][1] > 1:
        raise invalid_argument("Rule ID must be unique. Found same ID for more than one rule")
    return rules


def rules_from_json(document: dict[str, Any]) -> list[LifecycleRule]:
    """Parse the JSON form, or raise `S3Error`. The same document always yields the same IDs."""
    fields = {name: value for name, value in document.items() if name not in _IGNORED_FIELDS}
    if fields == {"Rules": []}:
        return []
    root = _element_from_json("LifecycleConfiguration", fields, _JSON_LEVELS_MAX)
    if unknown_names := strip_unknown_elements(root, "MalformedXML"):
        raise malformed_xml(f"{unknown_names[0]} is not an element of a rule.")
    used_ids = {rule.findtext("ID") for rule in root}
    free_ids = (f"rule-{number}" for number in count(1) if f"rule-{number}" not in used_ids)
    return read_rules(root, lambda: next(free_ids))


def rules_to_json(rules: Sequence[LifecycleRule]) -> dict[str, Any]:
    """Return the JSON form of rules; the inverse of `rules_from_json`."""
    return {"Rules": [_rule_json(rule) for rule in rules]}


def _element_from_json(tag: str, value: object, levels: int) -> ElementTree.Element:
    parent = ElementTree.Element(tag)
    is_text = isinstance(value, str | int) and not _NOT_XML.search(str(value))
    if is_text and tag not in _STRUCTURES:
        parent.text = str(value).lower() if isinstance(value, bool) else str(value)
    elif isinstance(value, dict) and levels and (value or tag == "Filter"):
        for name, child in value.items():
            is_list = name in _LIST_ITEMS and isinstance(child, list)
            is_list = is_list and (child != [] or name != "Tags")
            for item in child if is_list else [child]:
                item_tag = _LIST_ITEMS[name] if is_list else name
                parent.append(_element_from_json(item_tag, item, levels - 1))
    else:
        # Read as an empty element, a forgotten prefix would expire every file.
        raise malformed_xml(f"{tag} is empty, or has a value of the wrong kind.")
    return parent


def _rule_json(rule: LifecycleRule) -> dict[str, Any]:
    tags = [{"Key": name, "Value": value} for name, value in rule.filter.tags]
    is_joined = rule.filter.form == "And"
    conditions = _without_none(
        Prefix=rule.filter.prefix,
        Tag=tags[0] if tags and not is_joined else None,
        Tags=tags if tags and is_joined else None,
        ObjectSizeGreaterThan=rule.filter.larger_than,
        ObjectSizeLessThan=rule.filter.smaller_than,
    )
    if rule.filter.form:
        conditions = {"Filter": {"And": conditions} if is_joined else conditions}
    actions = {
        "Expiration": _without_none(
            Days=rule.days,
            Date=None if rule.date_ms is None else timestamp(rule.date_ms),
            ExpiredObjectDeleteMarker=rule.removes_markers,
        ),
        "NoncurrentVersionExpiration": _without_none(
            NoncurrentDays=None if rule.is_count_only else rule.noncurrent_days,
            NewerNoncurrentVersions=rule.noncurrent_kept,
        ),
        "AbortIncompleteMultipartUpload": _without_none(DaysAfterInitiation=rule.abort_days),
    }
    return {
        "ID": rule.id,
        "Status": "Enabled" if rule.is_enabled else "Disabled",
        **conditions,
        **{name: action for name, action in actions.items() if action},
    }


def _without_none(**values: object) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def _read_rule(rule: ElementTree.Element, new_id: Callable[[], str]) -> LifecycleRule:
    _remove_unset_date(rule)
    children = {child.tag: child for child in rule}
    if "Transition" in children:
        for date in rule.findall("Transition/Date"):
            _read_date(date.text or "")
        raise not_implemented("There are no storage classes to move objects to.")
    rule_id = child_text(rule, "ID") or new_id()
    status = child_text(rule, "Status")
    if len(rule_id) > ID_MAX:
        raise invalid_argument(f"ID length should not exceed allowed limit of {ID_MAX}")
    if status not in ("Enabled", "Disabled"):
        raise malformed_xml("The Status of a rule is Enabled or Disabled.")
    if not children.keys() & _ACTIONS:
        raise invalid_request("At least one action needs to be specified in a rule")
    rule_filter = _read_filter(rule)
    days, date_ms, removes_markers = _read_expiration(children.get("Expiration"))
    noncurrent_days, noncurrent_kept = _read_noncurrent(children.get("NoncurrentVersionExpiration"))
    is_count_only = noncurrent_kept is not None and noncurrent_days is None
    abort = children.get("AbortIncompleteMultipartUpload")
    abort_days = None
    if abort is not None:
        abort_days = _read_days(abort, "DaysAfterInitiation", "AbortIncompleteMultipartUpload")
    filters_tags_or_size = (
        rule_filter.tags
        or rule_filter.larger_than is not None
        or rule_filter.smaller_than is not None
    )
    for name, value in (
        ("AbortIncompleteMultipartUpload", abort),
        ("ExpiredObjectDeleteMarker", removes_markers),
    ):
        if filters_tags_or_size and value is not None:
            raise invalid_request(f"{name} cannot be specified with Tags or object sizes.")
    return LifecycleRule(
        id=rule_id,
        is_enabled=status == "Enabled",
        filter=rule_filter,
        days=days,
        date_ms=date_ms,
        removes_markers=removes_markers,
        noncurrent_days=1 if is_count_only else noncurrent_days,
        is_count_only=is_count_only,
        noncurrent_kept=noncurrent_kept,
        abort_days=abort_days,
    )


def _remove_unset_date(rule: ElementTree.Element) -> None:
    """Remove the date by which MinIO's clients mean none. Taken as a date, it would be due."""
    expiration = rule.find("Expiration")
    date = None if expiration is None else expiration.find("Date")
    if expiration is None or date is None or not (date.text or "").strip().startswith(_UNSET_DATE):
        return
    expiration.remove(date)
    if len(expiration) == 0:
        rule.remove(expiration)
    if _ACTIONS.isdisjoint(child.tag for child in rule):
        raise invalid_argument(
            f"The Date {_UNSET_DATE} means no date, so the rule has no action. Give it Days or "
            "another Date, or remove the rule."
        )


def _read_filter(rule: ElementTree.Element) -> Filter:
    prefix = child_text(rule, "Prefix")
    filter_element = rule.find("Filter")
    if (prefix is None) == (filter_element is None):
        raise malformed_xml(
            "A rule has either a Filter or a Prefix. "
            + (
                'For all files, add "Filter": {}, or <Filter/> in XML.'
                if prefix is None
                else "Keep one."
            )
        )
    if filter_element is None:
        return Filter(prefix=prefix, form="")
    and_element = filter_element.find("And")
    if len(filter_element) > 1:
        raise malformed_xml("A Filter has one condition. Put several into an element named And.")
    if and_element is None:
        return _read_conditions(filter_element, "Filter")
    if len(and_element) < 2:
        raise malformed_xml("And joins at least two conditions.")
    return _read_conditions(and_element, "And")


def _read_conditions(parent: ElementTree.Element, form: Literal["Filter", "And"]) -> Filter:
    tags = []
    for tag in parent.findall("Tag"):
        name = child_text(tag, "Key")
        value = child_text(tag, "Value")
        if not name or value is None:
            raise malformed_xml("A Tag needs a Key and a Value.")
        tags.append((name, value))
    if len(dict(tags)) < len(tags):
        raise invalid_request("Duplicate Tag Keys are not allowed.")
    prefix = child_text(parent, "Prefix")
    if len((prefix or "").encode()) > KEY_BYTES_MAX:
        raise invalid_request(f"A prefix has at most {KEY_BYTES_MAX} bytes.")
    sizes = [_read_number(parent, name) for name in ("ObjectSizeGreaterThan", "ObjectSizeLessThan")]
    if any(size is not None and size < 0 for size in sizes):
        raise invalid_argument("The sizes in a Filter must not be negative.")
    if sizes[0] is not None and sizes[1] is not None and sizes[0] >= sizes[1]:
        raise invalid_argument(
            "'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        )
    return Filter(
        prefix=prefix,
        tags=tuple(tags),
        larger_than=sizes[0],
        smaller_than=sizes[1],
        form=form,
    )


def _read_expiration(
    expiration: ElementTree.Element | None,
) -> tuple[int | None, int | None, bool | None]:
    """Parse `Days`, `Date` and `ExpiredObjectDeleteMarker`, of which at most one is set."""
    if expiration is None:
        return None, None, None
    if len(expiration) == 0:
        raise malformed_xml(
            "An Expiration is empty. Give it Days, Date or ExpiredObjectDeleteMarker, or omit it."
        )
    if len(expiration) > 1:
        raise malformed_xml(
            "An Expiration has several elements. Keep one of Days, Date and "
            "ExpiredObjectDeleteMarker, and move the others to rules of their own."
        )
    text = (expiration[0].text or "").strip()
    if expiration[0].tag == "Days":
        return _read_days(expiration, "Days", "Expiration"), None, None
    if expiration[0].tag == "Date":
        return None, _read_date(text), None
    if text.lower() not in ("true", "false"):
        raise malformed_xml("ExpiredObjectDeleteMarker is true or false.")
    return None, None, text.lower() == "true"


def _read_noncurrent(expiration: ElementTree.Element | None) -> tuple[int | None, int | None]:
    """Parse `NoncurrentDays` and `NewerNoncurrentVersions`."""
    if expiration is None:
        return None, None
    keep_count = _read_number(expiration, "NewerNoncurrentVersions")
    days = None
    if keep_count is None or expiration.find("NoncurrentDays") is not None:
        days = _read_days(expiration, "NoncurrentDays", "NoncurrentVersionExpiration")
    if keep_count is not None and not 0 < keep_count <= NONCURRENT_KEPT_MAX:
        raise invalid_argument(
            f"'NewerNoncurrentVersions' must be a whole number from 1 to {NONCURRENT_KEPT_MAX}."
        )
    return days, keep_count


def _read_days(parent: ElementTree.Element, name: str, action: str) -> int:
    days = _read_number(parent, name)
    if days is None:
        raise malformed_xml(f"{action} needs {name}.")
    if not 0 < days <= DAYS_MAX:
        raise invalid_argument(f"'{name}' for {action} action must be a positive integer")
    return days


def _read_number(parent: ElementTree.Element, name: str) -> int | None:
    text = child_text(parent, name)
    if text is not None and _WHOLE_NUMBER.fullmatch(text) is None:
        raise malformed_xml(f"{name} is a whole number.")
    return None if text is None else int(text)


def _read_date(text: str) -> int:
    date_ms = read_date(text, "MalformedXML")
    if date_ms % DAY_MS:
        raise invalid_argument("'Date' must be at midnight GMT")
    return date_ms


def rule_element(rule: LifecycleRule) -> str:
    return _format_xml("Rule", _rule_json(rule))


def _format_xml(tag: str, value: object) -> str:
    """Convert a part of the JSON form to XML; the inverse of `_element_from_json`."""
    if isinstance(value, list):
        return "".join(_format_xml(_LIST_ITEMS[tag], item) for item in value)
    if isinstance(value, dict):
        return element(tag, None, *(_format_xml(name, child) for name, child in value.items()))
    return element(tag, value)
