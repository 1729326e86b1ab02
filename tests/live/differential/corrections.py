"""The permitted differences of seeded jobs and restores. Each corrects a wrong result of `RELEASE`.

A predicate excuses one change of one case. Its docstring is the wrong result.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

import attrs

from tests.live.differential.jobs import NO_FILE, Job
from tests.live.differential.outcomes import Outcome
from tests.live.differential.restores import IDLE, PROBED, USED, Restore

RELEASE = "0.11.0"


@attrs.frozen
class Change:
    """A difference in the `status`, or in a `line` or `file` with this path. None is absence."""

    case: Any
    old: Mapping[Any, Outcome]
    new: Mapping[Any, Outcome]
    kind: str
    path: str
    before: Any
    after: Any

    @property
    def statuses(self) -> tuple[int | str, int | str]:
        return self.old[self.case].status, self.new[self.case].status

    @property
    def old_error(self) -> str:
        return self.old[self.case].error

    def has_stopped(self, *statuses: int) -> bool:
        """Return True if the release ended with such a status before it had begun any file."""
        old = self.old[self.case]
        return old.status in statuses and old.facts.keys() <= {f"line {NO_FILE}"}

    def __str__(self) -> str:
        return f"{self.kind} {self.path}: {self.before!r} -> {self.after!r}"


Correction = Callable[[Change], bool]


def list_changes(case: Any, old: Mapping[Any, Outcome], new: Mapping[Any, Outcome]) -> list[Change]:
    before, after = ({"status": each[case].status} | each[case].facts for each in (old, new))
    return [
        Change(case, old, new, *name.partition(" ")[::2], before.get(name), after.get(name))
        for name in before | after
        if before.get(name) != after.get(name)
    ]


def find_uncorrected(
    old: Mapping[Any, Outcome], new: Mapping[Any, Outcome], corrections: Sequence[Correction]
) -> Iterator[str]:
    """Describe each case with a change that no correction excuses."""
    for case in old:
        changes = list_changes(case, old, new)
        if left := [str(c) for c in changes if not any(each(c) for each in corrections)]:
            errors = [f"before: {old[case].error!r}", f"now: {new[case].error!r}"]
            yield "\n    ".join([str(case), *left, *errors])


def _list_sources(job: Job) -> Iterator[tuple[str, str]]:
    """Yield each argument and each file in it, with its name below the argument, or ""."""
    for argument in job.sources:
        root = argument.removesuffix("/.").removesuffix("/")
        yield argument, ""
        for path in job.files:
            if path == root or path.startswith(f"{root}/"):
                yield path, path[len(root) + 1 :]


def _concerns(change: Change, is_affected: Callable[[str, str], object]) -> bool:
    """Return True for a change of an affected source or its copy, or of a failure with them."""
    sources = [(path, name) for path, name in _list_sources(change.case) if is_affected(path, name)]
    if change.kind == "status" or change.path == NO_FILE or change.has_stopped(2):
        return bool(sources) and change.statuses[0] != 0
    return any(
        change.path.replace("/./", "/") in (path, change.case.target)
        or (change.kind == "file" and change.path.endswith(f"/{name or path.split('/')[-1]}"))
        for path, name in sources
    )


def _concerns_excluded(change: Change, is_affected: Callable[[str, str], object]) -> bool:
    """Like `_concerns`, for files that are now left out."""
    is_dropped = change.kind == "status" or not change.after or change.has_stopped(2)
    return is_dropped and _concerns(change, is_affected)


def _concerns_included(change: Change, is_affected: Callable[[str, str], object]) -> bool:
    """Like `_concerns`, for files that used to be left out. They may now fail."""
    if change.kind == "status":
        return any(is_affected(*source) for source in _list_sources(change.case))
    return _concerns(change, is_affected)


def subfolder_pattern(change: Change) -> bool:
    """`*/*` also left out the files that lie in no subfolder."""
    return "*/*" in change.case.patterns and _concerns_included(
        change, lambda path, name: "/" not in name.removesuffix("/")
    )


def anchored_pattern(change: Change) -> bool:
    """`/*.log` also left out files in subfolders."""
    return "/*.log" in change.case.patterns and _concerns_included(
        change, lambda path, name: fnmatchcase(name, "*/*.log")
    )


def pattern_of_only_source(change: Change) -> bool:
    """`shop/` left out all of the only source ./shop."""
    source, *others = change.case.sources
    pattern = source.removesuffix("/.").removesuffix("/").rpartition("/")[2] + "/"
    is_local = source.startswith("./") and not others
    return is_local and pattern in change.case.patterns and change.before in (None, 0)


def braces(change: Change) -> bool:
    """`{a,b}` protected nothing."""
    return "*.{jpg,log}" in change.case.patterns and _concerns_excluded(
        change, lambda path, name: path.endswith((".jpg", ".log"))
    )


def negated_brackets(change: Change) -> bool:
    """`[^b]` meant the opposite."""
    return "[^b]*" in change.case.patterns and _concerns_included(change, lambda path, name: True)


def whole_path(change: Change) -> bool:
    """A pattern for a folder above a named source did not protect it."""
    job = change.case

    def is_protected(path: str, name: str) -> bool:
        is_named_file = not name and not path.endswith(("/", "/."))
        if len(job.sources) == 1 and not is_named_file:
            return False
        return any(
            fnmatchcase(f"/{path}/", f"*/{pattern.removeprefix('./').strip('/')}/*")
            for pattern in job.patterns
            if "/" in pattern or (not path.startswith(".") and (is_named_file or pattern.isalpha()))
        )

    return _concerns_excluded(change, is_protected)


def common_status(change: Change) -> bool:
    """The status was 1 although all failures were missing files, or all were refusals."""
    if change.kind != "status" or change.before != 1:
        return False
    reasons = [line for line in change.old_error.splitlines()[:-1] if "Warning:" not in line]
    missing = [line for line in reasons if re.search("has no file|There is no|/absent/?: ", line)]
    others = [line for line in reasons if line not in missing]
    if change.after == 3:
        return bool(missing) and not others
    return change.after == 4 and bool(others) and all("may not" in line for line in others)


def stop_at_argument(change: Change) -> bool:
    """One missing or refused argument kept the others from being done."""
    return change.has_stopped(3, 4) and len(change.case.sources) > 1 and change.statuses[1] != 0


def unreadable_source(change: Change) -> bool:
    """`mv` failed as a whole, without the line of the file, if the key may not read it."""
    is_refused = change.has_stopped(4) and "may not read" in change.old_error
    has_failed = change.kind != "file" and change.statuses[1] != 0
    return change.case.verb == "mv" and is_refused and has_failed


def refused_instead_of_missing(change: Change) -> bool:
    """A source that the caller could see to be missing, or a folder, was reported as refused."""
    error = change.new[change.case].error
    if change.kind == "line" and change.path != NO_FILE:
        return f"There is no {change.path} on this machine" in error and bool(change.before)
    is_known = re.search("There is no .*absent|is a folder. Add -r", error)
    return change.kind != "file" and change.statuses in ((4, 2), (4, 3)) and bool(is_known)


def order_of_errors(change: Change) -> bool:
    """Of two mistakes in one command, `cp` and `mv` named different ones first."""
    job = change.case
    if job.target.startswith("no-bucket/") and any("absent" in path for path in job.sources):
        return change.kind == "line" and change.statuses == (3, 3)
    is_refused = change.kind != "file" and change.statuses == (2, 4)
    return is_refused and change.old_error.startswith("To move several files, write")


def stop_at_refusal(change: Change) -> bool:
    """`rm` stopped at the first file that it may not delete."""
    return change.case.verb == "rm" and change.statuses == (4, 4) and change.before is None


def forgotten_slash(change: Change) -> bool:
    """`mv` stopped at `blog` beside `blog/post`, although no argument named that target."""
    is_asked = "Replace the existing file" in change.old_error
    return is_asked and f"existing file {change.case.target}?" not in change.old_error


def folder_marker(change: Change) -> bool:
    """The marker of a folder failed if its contents went to the top of a bucket."""
    job = change.case
    markers = [path[:-1] for path in job.sources if path.endswith("/.") and path[:-1] in job.files]
    is_top = job.target.removesuffix("/") in job.buckets
    return is_top and _concerns(change, lambda path, name: path in markers)


def target_of_file_and_folder(change: Change) -> bool:
    """The line of a file that failed for the folder of its name had that folder as its target."""
    if change.kind != "line" or not change.before:
        return False
    lines = [line | {"target": line.get("target", "").removesuffix("/")} for line in change.before]
    return (
        f"{change.path}: A folder has the same name" in change.old_error and change.after == lines
    )


def name_clash(change: Change) -> bool:
    """A download decided only in its threads between `x` and `x/y`. Now `x/y` fails beforehand."""
    clash = f"{change.path}: A file has the name of its folder"
    has_failed = change.kind == "line" and f"{change.path}: " in change.old_error
    return has_failed and clash in change.new[change.case].error


def dry_run_of_failure(change: Change) -> bool:
    """A dry run promised a file that a disk cannot hold, or that the key may not read."""
    job = change.case
    if "--dry-run" not in job.flags or change.old[job.real].succeeded:
        return False
    error = change.new[job].error
    reason = "(A file has the name of its folder|.* may not read)"
    if change.kind == "status":
        return change.after == change.new[job.real].status and bool(re.search(reason, error))
    return bool(re.search(f"^({re.escape(change.path)}: |(?=The access key)){reason}", error, re.M))


def dry_run_of_unreadable_size(change: Change) -> bool:
    """A dry run of `mv` gave the size 0 to a file that the key may only list."""
    job = change.case
    if change.kind != "line" or "--dry-run" not in job.flags or not job.denied:
        return False
    return change.before == [line | {"size": 0} for line in change.after or ()]


def dry_run_of_blind_delete(change: Change) -> bool:
    """A dry run of `rm` refused a file that the key may delete, but not read."""
    job = change.case
    is_blind = "It is unknown whether it exists" in change.new[job].error
    return job.verb == "rm" and is_blind and change.statuses[0] == 4


JOB_CORRECTIONS = (
    subfolder_pattern,
    anchored_pattern,
    pattern_of_only_source,
    braces,
    negated_brackets,
    whole_path,
    common_status,
    stop_at_argument,
    unreadable_source,
    refused_instead_of_missing,
    order_of_errors,
    stop_at_refusal,
    forgotten_slash,
    folder_marker,
    target_of_file_and_folder,
    name_clash,
    dry_run_of_failure,
    dry_run_of_unreadable_size,
    dry_run_of_blind_delete,
)


def unrelated_write(change: Change) -> bool:
    """After a write to one file of a standby, its other files got no delete markers."""
    if change.case not in (Restore(PROBED), Restore(USED)):
        return False
    idle = change.old[Restore(IDLE)]
    if change.kind == "status":
        return change.case.bucket == PROBED and change.after == idle.status
    is_unwritten = change.case.bucket == PROBED or fnmatchcase(change.path, "*early=,*late=")
    return is_unwritten and change.after == idle.facts.get(f"file {change.path}")


def counts_after_unrelated_write(change: Change) -> bool:
    """The versions that were left out in this way remained for a restore with --overwrite."""
    signs = {"/same": 1, "/restored": -1}
    if change.case.bucket != USED or change.kind != "line" or change.path not in signs:
        return False
    changes = list_changes(Restore(USED), change.old, change.new)
    added = sum(len(each.after) - len(each.before) for each in changes if each.kind == "file")
    return change.after == change.before + signs[change.path] * added


RESTORE_CORRECTIONS = (unrelated_write, counts_after_unrelated_write)
