"""Which advice is withheld while a database is in its spare directory."""

import pytest

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.restart_advice import remove_restart_advice
from dynamo.ops.problems.rules.snapshot import Problem


@pytest.mark.parametrize(
    ("text", "remedies"),
    [
        ("Mount the disk. Restart the node. Then wait.", [Remedy("Mount the disk.")]),
        ("If it is broken, stop n1. Keep the disk.", []),
        ("Add a disk with `dynamo disk add n1 FOLDER`.", []),
        ("Free space on /mnt/stop/n1.", [Remedy("Free space on /mnt/stop/n1.", "command")]),
    ],
)
def test_a_remedy_ends_before_it_names_a_restart(text, remedies):
    problem = Problem("code", "warn", "n1", "It fails.", "", (Remedy(text, "command"),))
    assert list(remove_restart_advice(problem).do) == remedies
