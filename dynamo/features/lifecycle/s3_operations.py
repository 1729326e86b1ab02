"""The S3 operations on `?lifecycle`, and the expiration response headers."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Literal
from urllib.parse import quote
from xml.etree import ElementTree

from dynamo.features.lifecycle.rules import (
    DAY_MS,
    DAYS_MAX,
    LIFECYCLE,
    NONCURRENT_KEPT_MAX,
    RULES_MAX,
    Filter,
    LifecycleRule,
    abort_time_of,
    decode_rules,
    encode_rules,
    expiry_of,
)
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import Headers, S3Call
from dynamo.features.s3.errors import (
    S3Error,
    invalid_argument,
    invalid_request,
    malformed_xml,
    not_implemented,
)
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, read_date, xml_response
from dynamo.http.errors import HttpResponse
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.names import KEY_BYTES_MAX
from dynamo.kernel.model.record import Version
from dynamo.rest.object_response import http_date
from dynamo.text.timestamps import timestamp

ID_MAX = 255
_BYTES_MAX = 1024 * 1024
_XML_ITEMS_PER_RULE = 100
"""XML tags and attributes allowed per rule, enough for ten object tags."""
_ACTIONS = frozenset(
    ("Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")
)
_WHOLE_NUMBER = re.compile(r"\s*[+-]?[0-9]{1,19}\s*")
_ABORT_HEADERS = (b"X-Amz-Abort-Date", b"X-Amz-Abort-Rule-Id")

_TRANSITION_SIZE = "transition size"
_TRANSITION_SIZES = ("all_storage_classes_128K", "varies_by_storage_class")
_TRANSITION_SIZE_HEADER = b"X-Amz-Transition-Default-Minimum-Object-Size"
"""This header is stored and echoed because Terraform waits to read it back. It has no effect, as
there are no storage class transitions."""

operations = Operations()


@operations.route("GET /bucket?lifecycle", "GetLifecycleConfiguration")
async def get_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    rules = decode_rules(read_configuration(call, LIFECYCLE))
    if not rules:
        raise S3Error(
            404, "NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist"
        )
    response = xml_response("LifecycleConfiguration", [_rule_element(rule) for rule in rules])
    transition_size = read_configuration(call, _TRANSITION_SIZE)
    response.headers.append(
        (_TRANSITION_SIZE_HEADER, (transition_size or _TRANSITION_SIZES[0]).encode())
    )
    return response


@operations.route("PUT /bucket?lifecycle", "PutLifecycleConfiguration")
async def put_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("configure", call.bucket)
    body = await read_verified_body(store, call, _BYTES_MAX)
    root = parse_xml(
        body, "LifecycleConfiguration", call, max_items=RULES_MAX * _XML_ITEMS_PER_RULE
    )
    rule_elements = root.findall("Rule")
    if not 0 < len(rule_elements) <= RULES_MAX:
        raise malformed_xml(f"Send 1 to {RULES_MAX} elements named Rule.")
    rules = [_read_rule(rule_element, store.new_id) for rule_element in rule_elements]
    if Counter(rule.id for rule in rules).most_common(1)[0][1] > 1:
        raise invalid_argument("Rule ID must be unique. Found same ID for more than one rule")
    transition_size = call.header(_TRANSITION_SIZE_HEADER.decode().lower()) or _TRANSITION_SIZES[0]
    if transition_size not in _TRANSITION_SIZES:
        raise invalid_argument(
            f"The minimum object size for transitions must be {' or '.join(_TRANSITION_SIZES)}."
        )
    documents = {LIFECYCLE: encode_rules(rules), _TRANSITION_SIZE: transition_size}
    await change_configuration(store, call, documents)
    return HttpResponse(200, [(_TRANSITION_SIZE_HEADER, transition_size.encode())])


@operations.route("DELETE /bucket?lifecycle", "PutLifecycleConfiguration")
async def delete_lifecycle(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {LIFECYCLE: "", _TRANSITION_SIZE: ""})
    return HttpResponse(204, [])


class ExpiryHeaderHooks:
    """Implements `ExpiryHooks`: adds expiration and abort headers to S3 responses."""

    def expiration_headers(
        self, properties: BucketProperties, key: str, version: Version
    ) -> Headers:
        rules = properties.document(LIFECYCLE)
        expiry = expiry_of(decode_rules(rules), key, version) if rules else None
        if expiry is None:
            return []
        date, rule_id = _header_values(*expiry)
        return [(b"X-Amz-Expiration", b'expiry-date="%b", rule-id="%b"' % (date, rule_id))]

    def abort_headers(self, properties: BucketProperties, key: str, initiated_ms: int) -> Headers:
        abort = abort_time_of(decode_rules(properties.document(LIFECYCLE)), key, initiated_ms)
        return (
            [] if abort is None else list(zip(_ABORT_HEADERS, _header_values(*abort), strict=True))
        )


def _header_values(time_ms: int, rule_id: str) -> tuple[bytes, bytes]:
    """Format a time and a rule id as header values."""
    return http_date(time_ms // 1000).encode(), quote(rule_id).encode()


def _read_rule(rule: ElementTree.Element, new_id: Callable[[], str]) -> LifecycleRule:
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


def _read_filter(rule: ElementTree.Element) -> Filter:
    prefix = child_text(rule, "Prefix")
    filter_element = rule.find("Filter")
    if (prefix is None) == (filter_element is None):
        raise malformed_xml("A rule has either a Filter or a Prefix.")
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
    if len(expiration) != 1:
        raise malformed_xml("Expiration has Days, a Date or ExpiredObjectDeleteMarker.")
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


def _rule_element(rule: LifecycleRule) -> str:
    elements = [
        element("ID", rule.id),
        element("Status", "Enabled" if rule.is_enabled else "Disabled"),
    ]
    conditions = _filter_elements(rule.filter)
    if rule.filter.form == "And":
        elements.append(element("Filter", None, element("And", None, *conditions)))
    elif rule.filter.form == "Filter":
        elements.append(element("Filter", None, *conditions))
    else:
        elements += conditions
    if rule.days is not None:
        elements.append(element("Expiration", None, element("Days", rule.days)))
    if rule.date_ms is not None:
        elements.append(element("Expiration", None, element("Date", timestamp(rule.date_ms))))
    if rule.removes_markers is not None:
        marker_element = element("ExpiredObjectDeleteMarker", rule.removes_markers)
        elements.append(element("Expiration", None, marker_element))
    if rule.noncurrent_days is not None or rule.noncurrent_kept is not None:
        limits = _optional_elements(
            NoncurrentDays=None if rule.is_count_only else rule.noncurrent_days,
            NewerNoncurrentVersions=rule.noncurrent_kept,
        )
        elements.append(element("NoncurrentVersionExpiration", None, *limits))
    if rule.abort_days is not None:
        days = element("DaysAfterInitiation", rule.abort_days)
        elements.append(element("AbortIncompleteMultipartUpload", None, days))
    return element("Rule", None, *elements)


def _filter_elements(rule_filter: Filter) -> list[str]:
    elements = _optional_elements(Prefix=rule_filter.prefix)
    elements += [
        element("Tag", None, element("Key", name), element("Value", value))
        for name, value in rule_filter.tags
    ]
    return elements + _optional_elements(
        ObjectSizeGreaterThan=rule_filter.larger_than, ObjectSizeLessThan=rule_filter.smaller_than
    )


def _optional_elements(**values: object) -> list[str]:
    """Return an element for each value that is not None."""
    return [element(name, value) for name, value in values.items() if value is not None]
