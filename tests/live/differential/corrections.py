"""The permitted differences of seeded jobs and restores. Each corrects a wrong result of `RELEASE`.

A predicate excuses one change of one case. Its docstring is the wrong result.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import attrs

from tests.live.differential.outcomes import Outcome

RELEASE = "1.0.0"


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


JOB_CORRECTIONS: tuple[Correction, ...] = ()
RESTORE_CORRECTIONS: tuple[Correction, ...] = ()
