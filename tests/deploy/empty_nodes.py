"""Checks a node that has no data, while the seed with the data is late."""

import re

from tests.deploy.machine import Machine


def assert_waits_for_seed(machine: Machine, probe: str, seed: str, read_file: str) -> None:
    """The curl commands ask the node for `/readyz` as its administrator, and for a real file."""
    # Once only this seed is missing, the empty nodes have found each other.
    sentence = rf"The seed {re.escape(seed)}[^ ]* (\(.*\) )?has not answered"
    machine.until(f"{probe} | grep -P '{sentence}'")
    creation = f"{read_file} --request PUT --header 'If-None-Match: *' --data other"
    for command in (read_file, creation, f"{probe} --show-error --fail"):
        assert "returned error: 503" in machine.attempt(command).stdout, command
