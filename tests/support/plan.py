"""Decides which test files `.ci/run` has to run, and which of them come first.

It writes their names to `first.txt` and `rest.txt` in the folder with the results, and deletes the
results that they replace. The tests of a file may share a cluster, so a file is repeated whole.
"""

import argparse
from collections.abc import Iterable, Sequence, Set
from pathlib import Path

from tests.support.census import Result, collect, find_faults, read_results
from tests.support.changed import list_changed_files
from tests.support.inputs import REPOSITORY_CHECK, Inputs


def list_finished_files(folder: Path, inputs: Inputs, results: Sequence[Result]) -> set[str]:
    """Return the files whose tests have all passed with these inputs."""
    outdated = {r.file for r in results if (r.digest, r.written_ns) != inputs.find_version(r.file)}
    files = {each.file for each in results} - outdated
    if not files:
        return set()
    inventory = collect(files)
    faults = find_faults(files, inventory.tests, results, inventory.list_optional(folder))
    return files - {name.partition("::")[0] for names in faults.values() for name in names}


def replace_results(folder: Path, results: Iterable[Result]) -> None:
    for path in folder.glob("*.jsonl"):
        path.write_text("")  # The file still says that its stage belongs to the run.
    for result in results:
        result.append_to(folder)


def write_plan(folder: Path, changed_files: Set[str]) -> None:
    inputs, results = Inputs(Path.cwd()), read_results(folder)
    finished = list_finished_files(folder, inputs, results)
    replace_results(folder, [each for each in results if each.file in finished])
    pending = inputs.test_files - finished
    failed = {each.file for each in results if each.outcome == "failed"}
    first = pending & {*changed_files, *failed, *filter(REPOSITORY_CHECK.fullmatch, pending)}
    for name, files in {"first": first, "rest": pending - first}.items():
        (folder / f"{name}.txt").write_text("".join(f"{file}\n" for file in sorted(files)))
    print(
        f"{len(first)} test files come first, and {len(pending - first)} follow. "
        f"{len(finished)} have already passed with the same inputs."
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path)
    parser.add_argument("base", help="test files that differ from this commit come first")
    options = parser.parse_args()
    write_plan(options.folder, set(list_changed_files(options.base)))
