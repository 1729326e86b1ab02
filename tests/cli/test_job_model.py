"""`cp`, `mv` and `rm` on random trees, arguments and patterns, compared with a model."""

import json
import re
import shutil
from pathlib import Path
from random import Random

import pytest

from tests.support.scripted_node import run_command

FOLDERS = ["a", "b", "[c]"]
FILES = ["f.log", "g.txt", "b.log"]
PATTERNS = {
    # The pattern, and what it matches in "/" + a path below the only source, or a whole path.
    "*.log": r"\.log$",
    "{f,g}.*": r"/[fg]\.[^/]*$",
    "[^fb]*.*": r"/[^fb/][^/]*\.[^/]*$",
    "b": r"/b(/|$)",
    "[c]/": r"/\[c\]/",
    "*/*": r"/.*/",
    "typo": r"/typo$",
}


def make_path(random, leaves):
    return "/".join([*random.choices(FOLDERS, k=random.randint(0, 2)), random.choice(leaves)])


def predict(names, arguments, patterns, keeps_names):
    """Return the new name of each selected file, and the arguments that are missing."""
    selected, missing = {}, []
    for argument in arguments:
        path = argument.removesuffix("/")
        found = [name for name in names if name == argument or name.startswith(f"{path}/")]
        for name in found or [path]:
            below = name.removeprefix(path)
            subject = below if below and len(arguments) == 1 else f"/in/{name}"
            is_excluded = any(re.search(PATTERNS[pattern], subject) for pattern in patterns)
            if not found and (len(arguments) == 1 or not is_excluded):
                missing.append(argument)
            elif not is_excluded:
                selected[name] = "out" + f"/{Path(path).name}" * keeps_names + below
    return selected, missing


def read_local(folder):
    files = (path for path in Path(folder).rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def make_arguments(random, names):
    """Return paths that do not overlap and have different last names. Some are missing."""
    folders = sorted({str(parent) for name in names for parent in Path(name).parents} - {"."})
    chosen = []
    for path in random.choices([*names, *folders, *folders, "absent"], k=random.randint(1, 3)):
        if not any(
            Path(a).is_relative_to(b) or Path(a).name == Path(b).name
            for other in chosen
            for a, b in ((path, other), (other, path))
        ):
            chosen.append(path + random.choice(["", "/"]) * (path in folders))
    return chosen


@pytest.mark.long
@pytest.mark.parametrize("job", ["upload", "download", "copy", "mv", "rm"])
def test_the_dry_run_the_real_run_and_the_model_agree(store, job):
    random = Random(job)
    for number in range(20):
        bucket, disk = f"box{number}", Path("disk")
        names = sorted({make_path(random, FILES) for _ in range(6)})
        files = {f"in/{name}": name.encode() for name in names}
        store.fill({} if job == "upload" else files, bucket)
        shutil.rmtree(disk, ignore_errors=True)
        for name, data in files.items() if job == "upload" else ():
            (disk / name).parent.mkdir(parents=True, exist_ok=True)
            (disk / name).write_bytes(data)
        arguments = make_arguments(random, names)
        patterns = random.sample(sorted(PATTERNS), random.choice([0, 1, 1, 2]))
        keeps_names = len(arguments) > 1 or random.random() < 0.5
        selected, missing = predict(names, arguments, patterns, keeps_names)

        source = "./disk" if job == "upload" else bucket
        target = "./disk" if job == "download" else bucket
        line = [job if job in ("mv", "rm") else "cp", "-ry", "--json"]
        line += [f"--exclude={pattern}" for pattern in patterns]
        line += [f"{source}/in/{argument}" for argument in arguments]
        line += [f"{target}/out" + "/" * keeps_names] * (job != "rm")
        before = store.files(bucket) | read_local(disk)
        after = before | {new: old.encode() for old, new in selected.items() if job != "rm"}
        for name in selected if job in ("mv", "rm") else ():
            del after[f"in/{name}"]
        for options, expected in (["--dry-run"], before), ([], after):
            result = run_command(*line, *options, url=store.url, catch_exceptions=False)
            assert result.exit_code == (3 if missing else 0), (line, result.output)
            assert store.files(bucket) | read_local(disk) == expected, line
            done = [
                file.get("source", file.get("key")).partition("in/")[2]
                for file in map(json.loads, result.stdout.splitlines())
                if file["outcome"] != "failed"
            ]
            assert sorted(done) == sorted(selected), line
