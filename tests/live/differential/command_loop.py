"""Runs the `dynamo` command of any build many times in one interpreter.

Each line of the input has the arguments and variables of a command as JSON. The response is a line
with its exit status, output and error output.
"""

import hashlib
import json
import sys
from functools import cache

from click.testing import CliRunner

from dynamo.cli import main


def run_command(arguments: list[str], variables: dict[str, str]) -> tuple[int, str, str]:
    sys.argv = ["dynamo", *arguments]
    status = 0
    with CliRunner().isolation(env=variables) as (output, errors, _):
        try:
            main()
        except SystemExit as ending:
            status = ending.code or 0
        return status, output.getvalue().decode(), errors.getvalue().decode()


if __name__ == "__main__":
    hashlib.scrypt = cache(hashlib.scrypt)  # Each backup command derives the same key again.
    for line in sys.stdin:
        print(json.dumps(run_command(*json.loads(line))), flush=True)
