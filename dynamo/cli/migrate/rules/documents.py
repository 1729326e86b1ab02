"""Compares two readings of a bucket's settings."""

import json
from contextlib import suppress
from xml.etree.ElementTree import Element

from dynamo.features.migration.rules.protocol import SourceSettings
from dynamo.text.xml_tree import parse_xml_tree

_ORDERED_TAGS = ("CORSConfiguration", "RoutingRules")
"""The first of their rules that matches applies."""


def has_same_settings(first: SourceSettings, second: SourceSettings) -> bool:
    """Ignore the order of siblings, because MinIO shuffles its lists and tags."""
    return _summarize(first) == _summarize(second)


def _summarize(settings: SourceSettings) -> object:
    documents = {name: _normalize(text) for name, text in settings.documents.items()}
    return documents, settings.quota_bytes


def _normalize(document: bytes) -> object:
    with suppress(ValueError, RecursionError):
        return _normalize_json(json.loads(document))
    with suppress(ValueError, RecursionError):
        return _normalize_xml(parse_xml_tree(document))
    return document


def _normalize_json(value: object) -> object:
    if isinstance(value, dict):
        return {name: _normalize_json(value[name]) for name in sorted(value)}
    if isinstance(value, list):
        return sorted(map(_normalize_json, value), key=repr)
    return value


def _normalize_xml(element: Element) -> object:
    children = [_normalize_xml(child) for child in element]
    if element.tag not in _ORDERED_TAGS:
        children.sort(key=repr)
    return element.tag, children or element.text or ""
