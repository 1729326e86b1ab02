"""What the cluster tells its operator, and the questions that the simulated one asks of it.

No question depends on wording. Problems have codes, subjects and commands. The reasons of a ring
change are only text, so they are searched for names, and for messages that the product exports.
"""

import re
from collections.abc import Iterable, Sequence

import attrs

from dynamo.api.problems import ProblemJson, Subject
from sim.combined.ledger import ClientFile


@attrs.frozen
class Advice:
    problems: Sequence[ProblemJson] = ()

    waits_for: Sequence[str] = ()
    """Why a change has not ended."""

    silent_hosts: Sequence[str] = ()

    def has_code(self, *codes: str) -> bool:
        return any(problem.code in codes for problem in self.problems)

    def has_problem(self, code: str, about: str) -> bool:
        return any((problem.code, problem.about) == (code, about) for problem in self.problems)

    def has_command(self, command: str) -> bool:
        return any(has_command(problem, command) for problem in self.problems)

    def list_subjects(self, kind: str) -> list[tuple[str, Subject]]:
        """Return the distinct subjects of a kind, each after the `about` of its problem."""
        pairs = ((p.about, subject) for p in self.problems for subject in p.subjects)
        return list(dict.fromkeys(pair for pair in pairs if pair[1].kind == kind))

    def reports_loss(self, file: ClientFile) -> bool:
        return (file.bucket.name, Subject("file", file.key)) in self.list_subjects("file")

    def names(self, name: str) -> bool:
        """Return True if a host, file, task, command, system error or message is quoted."""
        pattern = re.compile(rf"(?<!\w){re.escape(name)}(?!\w)")
        texts = (*self.waits_for, *(problem.says for problem in self.problems))
        return name in self.silent_hosts or any(map(pattern.search, texts))

    def __str__(self) -> str:
        problems = (f"[{problem.code}] {problem.says}" for problem in self.problems)
        silences = (f"No answer from {host}." for host in self.silent_hosts)
        return _join_distinct((*self.waits_for, *problems, *silences)) or "nothing"


def has_command(problem: ProblemJson, command: str) -> bool:
    """Return True if a remedy is this command, with any arguments."""
    return any(f"{remedy.command} ".startswith(f"{command} ") for remedy in problem.do)


def _join_distinct(sentences: Iterable[str]) -> str:
    return " ".join(dict.fromkeys(sentences))
