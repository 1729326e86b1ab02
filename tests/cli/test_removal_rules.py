"""The rules by which `dynamo rm --old-versions` selects versions from a listing."""

import pytest

from dynamo.cli.removal.rules import Entry, can_be_replaced, is_locked, select_old_versions
from tests.support.replies import build


def make_entries(key, kinds):
    """List a file with a letter for each version: version, empty, marker or unreadable."""
    sizes = {"v": 1, "e": 0, "m": None, "u": None}
    return [
        build(Entry, key=key, id=str(i), latest=not i, deleted=kind == "m", size=sizes[kind])
        for i, kind in enumerate(kinds)
    ]


@pytest.mark.parametrize(
    ("kinds", "old_ids"),
    [
        *(("v", ""), ("m", ""), ("vv", "1"), ("ev", "1"), ("mv", "1"), ("vmv", "12")),
        *(("uv", ""), ("uuvv", "3"), ("vuv", "12")),
    ],
)
def test_only_a_readable_successor_makes_a_version_old(kinds, old_ids):
    entries = make_entries("f", kinds)
    assert "".join(entry.id for entry in select_old_versions(entries)) == old_ids


def test_a_successor_belongs_to_the_same_file():
    assert list(select_old_versions(make_entries("a", "v") + make_entries("b", "uv"))) == []


def test_a_version_that_a_later_page_lists_as_latest_is_not_old():
    assert list(select_old_versions(make_entries("f", "m") + make_entries("f", "v"))) == []


@pytest.mark.parametrize("versioning", ["on", "paused", "off"])
@pytest.mark.parametrize("version_id", ["null", "9"])
def test_a_write_can_replace_the_id_null_unless_versioning_is_on(version_id, versioning):
    is_safe = version_id == "9" or versioning == "on"
    assert can_be_replaced(version_id, versioning) is not is_safe


@pytest.mark.parametrize(
    ("entry", "is_protected", "is_protected_from_bypass"),
    [
        ({}, False, False),
        ({"locks": {}}, False, False),
        ({"locks": {"retention": None, "legal_hold": False}}, False, False),
        ({"locks": {"retention": None, "legal_hold": True}}, True, True),
        ({"locks": {"retention": {"mode": "GOVERNANCE"}}}, True, False),
        ({"locks": {"retention": {"mode": "COMPLIANCE"}}}, True, True),
    ],
)
def test_locks(entry, is_protected, is_protected_from_bypass):
    entry = build(Entry, entry)
    assert is_locked(entry, bypass_governance=False) is is_protected
    assert is_locked(entry, bypass_governance=True) is is_protected_from_bypass
