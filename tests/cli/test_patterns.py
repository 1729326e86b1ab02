"""The grammar of `--exclude`."""

import re
import shlex

import pytest

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath
from tests.support.processes import ROOT


def is_excluded(exclusions, source, name):
    """`name` lies in the folder `source`, or is None for a named file."""
    if isinstance(source, list):
        source = StoredPath(*source)
    if exclusions.covers_source(source, is_folder=name is not None):
        return True
    return name is not None and exclusions.covers(source, name)


@pytest.mark.parametrize("source", ["./shop", ["box", "shop/"]])
@pytest.mark.parametrize(
    ("patterns", "excluded"),
    [
        ("*/* */** */ */?*", "a/b.log a/shop/c"),
        ("*/*.log a/*.log a/**/*.log", "a/b.log"),
        ("shop/ shop sh*/ */shop/ */shop/* **/shop/*", "a/shop/c"),
        ("/*.log ./*.log", "top.log"),
        ("*.log /**.log shop/*.log", "a/b.log top.log"),
        ("*.{jpg,png} {*.jpg,*.{png,gif}}", "m.jpg n.png"),
        ("/[^at{]* /[!at{]*", "[^x] m.jpg n.png"),
        ("[[]^x]", "[^x]"),
        ("{x,y}", "{x,y}"),
    ],
)
def test_patterns_in_the_only_source(source, patterns, excluded):
    names = ["[^x]", "a/b.log", "a/shop/c", "m.jpg", "n.png", "top.log", "{x,y}"]
    for pattern in patterns.split():
        assert [
            n for n in names if is_excluded(Exclusions([pattern], 1), source, n)
        ] == excluded.split()


@pytest.mark.parametrize("source_count", [1, 2])
@pytest.mark.parametrize("file", ["./docs/legal/2026/will", ["docs", "legal/2026/will"]])
def test_a_named_file_is_matched_by_its_whole_path(file, source_count):
    for pattern in ("docs/legal/*", "legal/*", "docs/legal", "legal/", "d*/will", "/will"):
        assert is_excluded(Exclusions([pattern], source_count), file, None), pattern
    for pattern in (".*", "will/", "/legal", "docs/2026"):
        assert not is_excluded(Exclusions([pattern], source_count), file, None), pattern


def test_a_name_does_not_match_the_directories_above_local_sources():
    for pattern in ("leg*", "legal", "[!w]*"):
        assert is_excluded(Exclusions([pattern], 2), ["docs", "legal/will"], None)
        assert not is_excluded(Exclusions([pattern], 2), "/docs/legal/will", None)
    assert not is_excluded(Exclusions(["tmp"], 2), "/var/tmp/a", "f")
    assert is_excluded(Exclusions(["/var/tmp"], 2), "/var/tmp/a", "f")
    assert is_excluded(Exclusions(["tmp"], 2), ["box", "tmp/a/"], "f")
    assert not is_excluded(Exclusions([".*"], 2), "../../f", None)


@pytest.mark.parametrize("source", ["/logs/2026/jan", ["logs", "2026/jan/"]])
@pytest.mark.parametrize("pattern", ["log*", "[!j]*", "l*/"])
def test_the_wildcards_of_a_name_match_nothing_above_folders(source, pattern):
    assert not is_excluded(Exclusions([pattern], 2), source, "journal")


def read_examples():
    """Return the rows of the manual's tables: pattern, sources, excluded and included files."""
    page = (ROOT / "docs/reference/cli.md").read_text()
    tables = re.findall(r"(?s)\| Rule \| `--exclude` \|.*?(?=\n\n)", page)
    rows = [line.split(" | ")[1:] for table in tables for line in table.splitlines()[2:]]
    return [[re.findall("`(.+?)`", cell) for cell in row] for row in rows]


@pytest.mark.parametrize(("patterns", "sources", "excluded", "included"), read_examples())
def test_the_examples_of_the_manual(patterns, sources, excluded, included):
    def is_left_out(pattern, file):
        (source,) = (s for s in sources if file == s or (s[-1] == "/" and file.startswith(s)))
        path = source if source.startswith(("/", "./")) else source.split("/", 1)
        name = file.removeprefix(source) or None
        return is_excluded(Exclusions(shlex.split(pattern), len(sources)), path, name)

    assert patterns
    assert excluded or included
    for pattern in patterns:
        assert [file for file in excluded + included if is_left_out(pattern, file)] == excluded


@pytest.mark.parametrize(
    ("pattern", "advice"),
    [
        *(
            (pattern, "Patterns have only")
            for pattern in (
                *(r"\*.tmp", r"\[a\]", "[[:digit:]]*", "{{.*}}", "{1..3}", "{*}", "@(a|b)"),
                *("[a]|[b]", "!keep", "- *.o", "^a"),
            )
        ),
        ("{a,b}" * 40, "too many alternatives"),
    ],
)
def test_foreign_syntax_stops_only_a_delete_unless_a_file_has_that_name(pattern, advice):
    exclusions = Exclusions([pattern], 1)
    (warning,) = exclusions.check_for_copy(())
    assert advice in warning
    with pytest.raises(Failure, match=advice):
        exclusions.check_for_delete(())
    assert exclusions.covers("./in", pattern)
    assert exclusions.check_for_copy(()) == exclusions.check_for_delete(()) == []


@pytest.mark.parametrize(
    "pattern", ['*[<>:"|?]*', "*[|]*", "[{]*", r"*[\]*", "[]|]", "[!]{]", "[^|]", "*[@+!(]", "[!(]"]
)
def test_nothing_inside_brackets_is_foreign(pattern):
    exclusions = Exclusions([pattern], 1)
    assert exclusions.check_for_copy(()) == []
    assert exclusions.check_for_delete(()) == [f"--exclude {shlex.quote(pattern)} matches no file."]


def test_a_check_lists_only_until_each_pattern_has_matched():
    exclusions = Exclusions(["b", "c"], 1)
    names = iter("abcde")
    files = (name for name in names if not exclusions.covers("./in", name))
    assert exclusions.check_for_copy(files) == []
    assert exclusions.check_for_delete(files) == []
    assert list(names) == ["e"]


def check_only_source(pattern, *names):
    exclusions = Exclusions([pattern], 1)
    source = StoredPath("docs", "proj/keep/")
    return exclusions.check_for_delete(n for n in names if not exclusions.covers(source, n))


@pytest.mark.parametrize(
    "pattern",
    [
        *("keep", "keep/", "keep/*", "keep/**", "k*", "/keep", "**/keep/**", "*/keep/*"),
        *("{keep,x}/", "docs/proj/keep", "s3://docs/proj/keep", "proj/", "proj/*.pdf"),
    ],
)
def test_a_delete_is_refused_if_a_pattern_names_only_its_source(pattern):
    with pytest.raises(Failure, match="nothing inside docs/proj/keep/, but names that folder"):
        check_only_source(pattern, "a.pdf", "b")


@pytest.mark.parametrize(
    "pattern",
    [
        "typo",
        "*.log",
        "*/",
        "*/*",
        "*/*.pdf",
        "keep/*.log",
        "[!ab]*",
        "**/[!ab]*",
        "[^ab]*",
        "{x,y}",
    ],
)
def test_another_unused_pattern_only_causes_a_warning(pattern):
    assert len(check_only_source(pattern, "a.pdf", "b")) == 1


def test_an_alternative_that_names_the_only_source_is_not_hidden_by_another():
    with pytest.raises(Failure, match="--exclude keep matches nothing inside"):
        check_only_source("{keep,*.tmp}", "a.tmp", "b")
    assert check_only_source("{keep,*.tmp}", "a.tmp", "b", "keep/c", "d") == []


def test_a_pattern_that_matches_inside_the_only_source_may_also_name_it():
    assert check_only_source("keep/", "a", "keep/b", "z") == []
