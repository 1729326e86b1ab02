"""Tests that each mutant has its effect, and that it can be removed again completely."""

import sys
from collections.abc import Iterator, Mapping
from functools import cache
from operator import is_
from types import LazyImportType
from typing import Any

import pytest

import dynamo.node
from dynamo.kernel.model import record
from dynamo.kernel.quorum import counting
from tests.mutants import of_mirrors
from tests.mutants.patch import Edit, Mutant, SeamMoved, applied
from tests.mutants.probes import PROBES as OTHER_PROBES
from tests.mutants.registry import MUTANTS, SITUATIONS
from tests.mutants.seeds import KNOWN
from tests.mutants.stories import STORIES, WrongAnswer
from tests.support.random_seeds import self_test

PROBES = OTHER_PROBES | SITUATIONS

Picture = dict[str, tuple[Mapping[str, Any], dict[str, Any]]]
"""The namespace of each module and class of `dynamo`, and a copy of what it held."""


def picture() -> Picture:
    """Return every object in a module or class of `dynamo`, by its place, unless still lazy."""
    return {
        name: (space, {k: v for k, v in space.items() if not isinstance(v, LazyImportType)})
        for name, space in _namespaces()
    }


@cache
def first_picture() -> Picture:
    """Return the first picture that a test took. No test changes anything for longer."""
    return picture()


def changes(before: Picture) -> list[str]:
    """Return the places that hold another object now, or none."""
    return [
        f"{name}.{key}"
        for name, (space, held) in before.items()
        if not all(map(is_, held.values(), map(space.get, held), strict=False))
        for key, value in held.items()
        if space.get(key) is not value
    ]


def _namespaces() -> Iterator[tuple[str, Mapping[str, Any]]]:
    for name, module in sorted(sys.modules.items()):
        if name.partition(".")[0] not in ("dynamo", "sim"):
            continue
        yield name, vars(module)
        for key, value in list(vars(module).items()):
            if isinstance(value, type) and value.__module__ == name:
                yield f"{name}:{key}", vars(value)


def test_each_mutant_finds_the_text_that_it_changes() -> None:
    assert dynamo.node
    before = first_picture()
    for mutant in (*MUTANTS.values(), *of_mirrors.MUTANTS):
        places = [edit.place() for edit in mutant.edits]
        originals = [vars(owner)[name] for owner, name in places]
        assert originals
        with applied(mutant):
            assert not any(
                map(is_, originals, (vars(owner)[name] for owner, name in places), strict=False)
            )
    assert changes(before) == []


@self_test
@pytest.mark.long
@pytest.mark.parametrize("name", sorted(PROBES.keys() - STORIES.keys()))
def test_mutant_fails_its_probe_only_while_applied(name: str) -> None:
    """Its probe fails only while the mutant is applied."""
    # This import has loaded all modules of a node. A module that is loaded later gets the original.
    assert dynamo.node
    probe = PROBES[name]
    before = first_picture()
    with applied(MUTANTS[name]):
        assert not probe()
    assert changes(before) == []
    assert probe()


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(PROBES.keys() - STORIES.keys()))
def test_probe_passes_without_a_mutant(name: str) -> None:
    assert PROBES[name]()


@pytest.mark.long
@pytest.mark.parametrize("story", dict.fromkeys(STORIES.values()))
def test_scenario_passes_without_a_mutant(story: Any) -> None:
    story()


@self_test
@pytest.mark.long
@pytest.mark.parametrize("name", sorted(STORIES))
def test_mutant_causes_a_wrong_response_in_its_scenario(name: str) -> None:
    with applied(MUTANTS[name]), pytest.raises(WrongAnswer):
        STORIES[name]()


def test_every_mutant_has_a_probe_and_an_expected_detector() -> None:
    """The number of mutants also shows that none has replaced another of the same name."""
    assert sorted(PROBES) == sorted(MUTANTS)
    assert len(MUTANTS) >= 25
    for mutant in MUTANTS.values():
        assert mutant.invariants
        assert mutant.breaks.endswith(".")


def test_every_mutant_is_found_by_a_situation_or_by_a_known_seed() -> None:
    assert sorted([*KNOWN, *SITUATIONS]) == sorted(MUTANTS)
    assert all(seeds and min(seeds) > 0 for seeds in KNOWN.values())


@pytest.mark.parametrize(
    ("where", "old"),
    [
        ("dynamo.kernel.quorum.counting:majority", "there is no such text"),
        ("dynamo.kernel.quorum.counting:majority", "n"),
        ("dynamo.kernel.quorum.counting:minority", "return"),
    ],
)
def test_missing_patch_target_is_reported(where: str, old: str) -> None:
    """A mutant whose text is not found raises an error, and its other edits are undone."""
    first = Edit(
        "dynamo.kernel.model.record:Record.put", "max(union.get(actor, 0), min_counter) + 1", "1"
    )
    before = picture()
    with (
        pytest.raises(SeamMoved),
        applied(Mutant("m", "It fails.", (), (first, Edit(where, old, "")))),
    ):
        raise AssertionError("not reached")
    assert changes(before) == []


@pytest.mark.parametrize("name", ["merge-drops-a-side", "w-minus-one"])
def test_oracle_is_unaffected_by_mutants(name: str) -> None:
    """The oracle calls functions of the node to know what is right. They are the unchanged ones."""
    asked = """
def merge():
    one, two = Record({"a": 1}), Record({"b": 1}, (Version("b", 1, 1, b"", 0, ""),))
    return len(one.merge(two).versions)
def verdict():
    tally = WriteTally(1)
    tally.add_request("a")
    return tally.verdict
"""
    said = {}
    with applied(MUTANTS[name]):
        for caller in ("sim.oracle.quiescent", "dynamo.node"):
            told: dict[str, Any] = {**vars(record), "WriteTally": counting.WriteTally}
            told["__name__"] = caller
            exec(asked, told)
            said[caller] = (told["merge"](), told["verdict"]())
    assert said["sim.oracle.quiescent"] == (1, "pending")
    assert said["dynamo.node"] != (1, "pending")


def test_a_function_is_replaced_wherever_its_name_was_imported() -> None:
    """Another module has imported `make_preference_list` by name."""
    from dynamo.kernel.coordinator import preference_cache
    from dynamo.kernel.ring import preference_list

    original = preference_list.make_preference_list
    before = picture()
    with applied(MUTANTS["owners-not-distinct"]):
        assert "dynamo.kernel.coordinator.preference_cache.make_preference_list" in changes(before)
        assert preference_list.make_preference_list is not original
        assert (
            vars(preference_cache)["make_preference_list"] is preference_list.make_preference_list
        )
    assert vars(preference_cache)["make_preference_list"] is original
    assert preference_list.make_preference_list is original
