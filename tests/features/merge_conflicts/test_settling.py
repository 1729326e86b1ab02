"""What the operator is told about a merge conflict, and what each choice does."""

from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.features.merge_conflicts.rules import choose_settings, describe_conflict
from dynamo.features.merge_conflicts.service import MergeConflictService
from dynamo.features.mirrors.rules.configuration import mirrors_of
from dynamo.kernel.model.formats.entries import permissions_prefix
from dynamo.kernel.model.merging.merged_settings import read_settings
from tests.kernel.model.test_merge_conflicts import SETTINGS, create, edit, merge, plan
from tests.support.bucket_tables import INTERIM_MS, NOW_MS, REAL_MS, play
from tests.support.disk import now


def merge_settings(older, younger):
    return merge(create(REAL_MS, **older), create(INTERIM_MS, **younger))


def settle(bucket, choice):
    return edit(bucket, NOW_MS, **choose_settings(bucket.properties, choice, NOW_MS))


@given(SETTINGS, SETTINGS, st.sampled_from(["older", "younger", "current"]))
def test_each_choice_ends_the_problem_and_keeps_locks_and_versions(older, younger, choice):
    merged = merge_settings(older, younger)
    assert (describe_conflict(merged) is None) == (older == younger)
    current = read_settings(merged.properties)
    least = {"object-lock": "on", "versioning": "Suspended"}
    kept = {name: value for name, value in least.items() if name in current}
    chosen = {"older": older, "younger": younger, "current": current}[choice]
    settled = settle(merged, choice)
    assert read_settings(settled.properties) == kept | chosen
    assert describe_conflict(settled) is None


@pytest.mark.parametrize(
    ("choice", "changes"),
    [
        ("older", [("disallow", "b")]),
        ("younger", [("disallow", "a"), ("allow", "b")]),
        ("current", []),
    ],
)
def test_the_choice_covers_the_grants(choice, changes):
    prefix = permissions_prefix(create(REAL_MS).bucket_id)
    tables = (
        [create(ms), play(f"{prefix}{key}/read/", "c", ms)]
        for key, ms in (("a", REAL_MS), ("b", INTERIM_MS))
    )
    keys = AsyncMock()
    service = MergeConflictService(Mock(buckets=AsyncMock()), keys)
    now(Deferred.fromCoroutine(service.settle(plan(*tables).reconciled[0], choice)))
    assert [(method, args[0].key_id) for method, args, _ in keys.mock_calls] == changes


@pytest.mark.parametrize(
    ("older_keys", "choices"),
    [("", ["younger", "older", "current"]), ("a", ["current", "older", "younger"])],
)
def test_the_problem_names_lost_grants_and_first_offers_what_drops_none(older_keys, choices):
    prefix = permissions_prefix(create(REAL_MS).bucket_id)
    tables = (
        [create(ms), *(play(f"{prefix}{key}/read/p/", "c", ms) for key in keys)]
        for keys, ms in ((older_keys, REAL_MS), ("k", INTERIM_MS))
    )
    problem = describe_conflict(plan(*tables).reconciled[0])
    assert problem.says.endswith("The merge has revoked the read grant of 'k' on 'p/'.")
    assert problem.do[1].command == "dynamo key allow k --read b/p/"
    assert [remedy.command.split()[-1] for remedy in problem.do[2:]] == choices


def test_a_mirror_that_was_withheld_starts_with_a_full_scan():
    merged = merge_settings({"replication": '[{"id":"a","remote":"r","bucket":"b"}]'}, {})
    assert [rule.begun_ms for rule in mirrors_of(settle(merged, "older").properties)] == [NOW_MS]


def test_the_problem_names_the_differences_but_quotes_no_document():
    merged = merge_settings({"lifecycle": "secret"}, {"conflicts": "latest"})
    problem = describe_conflict(replace(merged, name="-b c"))
    assert problem.says.endswith(
        "'-b c' differ: conflicts (older: siblings, younger: latest, now: siblings); "
        "lifecycle (older: set, younger: unset, now: unset)."
    )
    assert problem.do[1].command == "dynamo bucket settle --keep older -- '-b c'"


@pytest.mark.parametrize(
    ("older", "younger", "severity"),
    [
        ({"object-lock": "on", "versioning": "Enabled"}, {}, "note"),
        ({"object-lock": "COMPLIANCE Days 1"}, {}, "warn"),
        ({"lifecycle": "a"}, {}, "warn"),
        ({}, {"lifecycle": "a"}, "warn"),
    ],
)
def test_protection_that_merely_stays_is_no_warning(older, younger, severity):
    assert describe_conflict(merge_settings(older, younger)).severity == severity
