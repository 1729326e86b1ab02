"""The same as `python -m sim --rebuild`, with 20 seeds by default."""

import sys

from sim.__main__ import run_command

if __name__ == "__main__":
    run_command(["--rebuild", "--seeds", "20", *sys.argv[1:]])
