"""`python -m dynamo.sim`."""

import sys

from dynamo.sim.command import run_command

if __name__ == "__main__":
    run_command(sys.argv[1:])
