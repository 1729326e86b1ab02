"""Withholds the advice to restart a node whose database is in its spare directory.

If that directory was deleted, only the running process still has the database. The rule reads the
texts, so that it covers the problems of every feature.
"""

import re
from itertools import takewhile

from msgspec.structs import replace

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import Problem

_RESTART = re.compile(r"(?<![\w/.-])(restarts?|stop|dynamo disk add)(?![\w/-])", re.IGNORECASE)
"""A node restarts for its first added disk."""


def remove_restart_advice(problem: Problem) -> Problem:
    """Return the problem with each text cut before its first sentence about a restart."""
    remedies = (
        Remedy(text, remedy.command if text == remedy.text else "")
        for remedy in problem.do
        if (text := _cut_text(remedy.text))
    )
    return replace(problem, means=_cut_text(problem.means), do=tuple(remedies))


def _cut_text(text: str) -> str:
    sentences = re.split(r"(?<=\.) ", text)
    return " ".join(takewhile(lambda sentence: not _RESTART.search(sentence), sentences))
