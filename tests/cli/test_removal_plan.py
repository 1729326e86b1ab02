"""Which files the arguments and patterns of `rm` select, in a store that is only a set of names."""

import json
from types import SimpleNamespace

import pytest

from dynamo.api.files import ListedFileJson
from dynamo.cli.copying import sources
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.sources import Sources, find_cover
from dynamo.cli.path_lookup import StoredFile
from dynamo.cli.removal.files import Removal
from dynamo.cli.support.path_arguments import not_found_error, parse_path
from dynamo.client.failure import EXIT_DENIED, Failure
from tests.support.replies import build

NAMES = ["both", "both/x", "in/a", "in/b.log", "in/sub/c", "top"]
CLIENT = object()


@pytest.fixture(autouse=True)
def _store(monkeypatch):
    def list_folder(client, folder):
        assert client is CLIENT
        return [build(ListedFileJson, key=name) for name in NAMES if name.startswith(folder.key)]

    def resolve_path(client, path, verb, *, recursive, assumes_file):
        assert (recursive, assumes_file) == (True, verb == "copy")
        assert verb in ("copy", "delete")
        if path.key == "secret":
            raise Failure("Access is denied.", EXIT_DENIED)
        found = {path.as_folder(): None} if list_folder(client, path.as_folder()) else {}
        found |= {path: StoredFile(1)} if path.key in NAMES else {}
        if not found:
            raise not_found_error(path)
        return found

    monkeypatch.setattr(sources, "list_folder", list_folder)
    monkeypatch.setattr(sources, "resolve_path", resolve_path)
    monkeypatch.setattr(StoredFile, "from_entry", lambda entry: StoredFile(entry.size))


def parse(arguments):
    return [parse_path(f"box/{key}") for key in arguments.split()]


def select(arguments, patterns="", verb="delete"):
    return Sources(CLIENT, parse(arguments), patterns.split(), verb, recursive=True)


def run_dry(arguments, patterns=""):
    session = SimpleNamespace(timing=None, client=lambda: CLIENT, as_json=True)
    options = JobOptions(True, tuple(patterns.split()), dry_run=True, jobs=1, yes=True)
    Removal(session, parse(arguments), options).run()


def read_outcomes(capsys):
    files = map(json.loads, capsys.readouterr().out.splitlines())
    return sorted((file["key"], file["outcome"]) for file in files)


@pytest.mark.parametrize(
    ("arguments", "patterns", "deleted"),
    [
        ("in", "", "in/a in/b.log in/sub/c"),
        ("in", "*.log /sub", "in/a"),
        ("in/sub in/a in top", "", "in/a in/b.log in/sub/c top"),
        ("in top", "top", "in/a in/b.log in/sub/c"),
        ("in in/sub/c top", "/in", "top"),
        ("both", "", "both both/x"),
        ("both top", "both/", "both top"),
        ("gone top", "gone", "top"),
    ],
)
def test_each_selected_file_is_deleted_once(capsys, arguments, patterns, deleted):
    run_dry(arguments, patterns)
    assert read_outcomes(capsys) == [(key, "deleted") for key in deleted.split()]


def test_a_missing_argument_does_not_stop_the_others(capsys):
    with pytest.raises(Failure, match="1 file could not be deleted"):
        run_dry("gone top", "gone/")
    assert read_outcomes(capsys) == [("gone", "failed"), ("top", "deleted")]


@pytest.mark.parametrize("arguments", ["gone", "top secret"])
def test_another_failure_stops_the_command_before_any_delete(arguments):
    with pytest.raises(Failure):
        select(arguments)


def test_an_unused_pattern_is_reported(capsys):
    run_dry("in", "typo")
    assert capsys.readouterr().err.endswith(
        "typo matches no file.\nWould delete 3 files. Nothing was changed.\n"
    )


def test_a_copy_excludes_a_file_with_its_folder_and_a_delete_does_not():
    for verb, included in (("copy", ["top"]), ("delete", ["both", "top"])):
        selection = select("both top", "both/", verb)
        assert [source.path.key for source in selection.included] == included


def test_only_one_file_is_a_single_file():
    cases = [("top", ""), ("top", "top"), ("in", ""), ("top in/a", "")]
    assert [select(*case).is_single_file for case in cases] == [True, True, False, False]


def test_a_path_is_covered_by_itself_and_by_each_folder_above_it():
    (path,) = parse("a/b/c")
    for key, covers in (("", True), ("a/", True), ("a/b/", True), ("a/b", False)):
        folder = path._replace(key=key)
        assert find_cover({folder}, path, is_strict=True) == (folder if covers else None)
    assert [find_cover({path}, path, is_strict) for is_strict in (False, True)] == [path, None]
