"""Runs the demo with fake nodes: `python -m tests.support.run_demo CONF ...`."""

import sys
import time

from dynamo.demo.run import run

FAKE_NODE = [sys.executable, "-m", "tests.support.fake_node"]

if __name__ == "__main__":
    run(sys.argv[1:], 0, time.monotonic(), FAKE_NODE)
