"""Patterns at the edges of the grammar, and the record of what they have matched."""

from pathlib import Path

import pytest

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.patterns import Folder, Pattern, Scope
from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath
from tests.cli.test_patterns import check_only_source, is_excluded


def test_a_pattern_needs_a_name():
    for pattern in ("", "/", "./", "../"):
        with pytest.raises(Failure, match="no name"):
            Exclusions([pattern], 1)
    assert Exclusions(["X"], 1).covers("./in", "X")
    assert not Exclusions([], 1).covers("./in", "X")


def test_a_match_of_an_argument_or_of_a_file_is_remembered():
    of_arguments, of_files = Exclusions(["a", "b"], 2), Exclusions(["a"], 1)
    assert not of_arguments.has_matched
    for source in ("./a", "./b", "./c"):
        of_arguments.covers_source(source, is_folder=False)
    of_files.covers("./in", "a")
    assert (of_arguments.has_matched, of_files.has_matched) == (True, True)
    assert of_arguments.check_for_delete(()) == []


def test_the_parent_directory_is_no_hidden_folder():
    assert not is_excluded(Exclusions([".*"], 2), "..", "f")


def test_a_pattern_that_would_not_protect_the_only_source_either_causes_a_warning():
    for pattern in ("pro*", f"{Path.cwd()}/docs/proj/*.pdf"):
        assert len(check_only_source(pattern, "a.pdf")) == 1


def test_a_pattern_may_have_the_name_of_the_only_local_source():
    exclusions = Exclusions(["keep"], 1)
    assert not exclusions.covers("./keep", "a")
    assert exclusions.check_for_delete(()) == ["--exclude keep matches no file."]


ONLY, SEVERAL, FILE = Scope.ONLY_SOURCE, Scope.SEVERAL_SOURCES, Scope.NAMED_FILE


@pytest.mark.parametrize(
    ("pattern", "folder", "scope", "path", "is_match"),
    [
        ("/X", "box", SEVERAL, "X", True),
        ("{X,a}", "box", ONLY, "X", True),
        ("{a,b}/{a,b}", "box", ONLY, "a/b", True),
        ("{.,a}/", "box", FILE, "f", False),
        ("*/box", "box", SEVERAL, "f", True),
        ("**/box", "box", FILE, "f", True),
        ("*/*/", "box", FILE, "f", False),
        ("/*/*", "box", ONLY, "a/", False),
        ("in/", "box/in/a", SEVERAL, "f", True),
        ("/box", "box", FILE, "f", False),
        ("./box", "box", SEVERAL, "f", True),
        ("./box/f", "box/in", FILE, "f", False),
        ("box/f", "box/in", SEVERAL, "f", False),
        ("./in/X", "box/in", ONLY, "X/f", True),
        ("s3://box/in/f", "box/in/sub", SEVERAL, "f", False),
        ("s3://box/box", "box/in", SEVERAL, "f", False),
        ("box/a/f", "box", ONLY, "a/f", True),
    ],
)
def test_patterns_in_the_store(pattern, folder, scope, path, is_match):
    assert Pattern(pattern).matches(Folder(folder, False, scope), path) == is_match


@pytest.mark.parametrize(
    ("pattern", "folder", "scope", "path", "is_match"),
    [
        ("/*/*", "in", ONLY, "a/", True),
        ("/*/", "in", FILE, "f", False),
        ("/a", "/a/b", FILE, "f", True),
        ("*/", ".", SEVERAL, "f", True),
        ("**/.*/", ".", FILE, "a/a/", False),
        (".*/*", "../b/a", SEVERAL, "f", False),
        ("*/*a*f", "/a/b", SEVERAL, "f", False),
    ],
)
def test_patterns_on_this_machine(pattern, folder, scope, path, is_match):
    assert Pattern(pattern).matches(Folder(folder, True, scope), path) == is_match


def test_only_a_star_stands_for_subfolders():
    assert [Pattern(text).can_name_source for text in ("*/", "X/")] == [False, True]


def test_the_refusal_names_the_first_pattern_for_the_only_source():
    exclusions = Exclusions(["keep/", "keep"], 1)
    assert not exclusions.covers(StoredPath("box", "keep/"), "a")
    with pytest.raises(Failure, match="exclude keep matches nothing"):
        exclusions.check_for_delete(())
