"""Run a small local cluster to try out the store and inject faults."""

import argparse
import time
from contextlib import suppress

if __name__ == "__main__":
    start = time.monotonic()  # noqa: TID251 (there is no reactor yet)
    parser = argparse.ArgumentParser("dynamo demo", description=__doc__)
    parser.add_argument("conf", nargs="*", help="one file for each node (default: three nodes)")
    parser.add_argument("--port", type=int, default=8000, help="port of the demo's web console")
    arguments = parser.parse_args()
    print("Starting the nodes...", flush=True)
    with suppress(KeyboardInterrupt):  # Somebody may press Ctrl-C before the reactor handles it.
        # This import takes a second.
        from dynamo.demo.run import run

        run(arguments.conf, arguments.port, start)
