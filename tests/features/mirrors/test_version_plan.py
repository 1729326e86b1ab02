"""Which versions a mirror removes from its target, and which delete markers it keeps."""

import pytest

from dynamo.features.mirrors.rules.version_plan import (
    FOREIGN,
    MARKER,
    VersionSyncPlan,
    omit_dropped_markers,
    plan_versions,
)


def parse(text):
    """Return a history, oldest first, in which `-` is a delete marker and `?` a foreign version."""
    return [{"-": MARKER, "?": FOREIGN}.get(char, char) for char in text]


@pytest.mark.parametrize(
    ("source", "target", "added", "removed"),
    [
        ("ab", "", "ab", []),
        ("a", "a", "", []),
        ("a-b", "-b", "", []),
        ("a-b", "b", "", []),
        ("ab", "-b", "", [0]),
        ("ab", "-ab", "", [0]),
        ("", "a?", "-", [0]),
        ("ab", "a?b", "", []),
        ("ab", "ab?", "b", [1]),
    ],
)
def test_only_what_the_source_has_deleted_is_removed(source, target, added, removed):
    plan = plan_versions(parse(source), parse(target), copies_deletes=True)
    assert plan == (parse(added), removed)


@pytest.mark.parametrize(("added", "kept"), [("a-b--", "a-b"), ("--", "")])
def test_a_plan_without_deletes_ends_with_its_last_upload(added, kept):
    assert VersionSyncPlan(parse(added), [0]).without_deletes() == (parse(kept), [])


@pytest.mark.parametrize("target", ["a--b", "a-b"])
def test_the_markers_between_two_versions_are_counted(target):
    assert omit_dropped_markers(parse("a--b"), parse(target), has_tried=False) == parse(target)
