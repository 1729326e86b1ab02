"""Send random input of all kinds to a node's parsers, for a given time.

    python -m tests.fuzz [--seconds 600] [--start 1] [--only clients members datagrams]

Each input is made from its number. If an input does harm, its number and bytes are printed, and
`--start NUMBER --seconds 0` repeats it. Put its bytes into the corpus, and write a test.
"""

import argparse
import sys
import time
import traceback
from random import Random

from tests.fuzz.targets import TARGETS, make_input

HARMFUL_MAX = 10


def main() -> int:
    """Return the exit status: 1 if an input did harm."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=600.0, help="of CPU time")
    parser.add_argument("--start", type=int, default=1, help="the number of the first input")
    parser.add_argument("--only", nargs="+", choices=sorted(TARGETS), default=sorted(TARGETS))
    asked = parser.parse_args()
    targets = {name: TARGETS[name]() for name in asked.only}
    until = time.process_time() + asked.seconds
    number, harmful, slowest = asked.start, 0, (0.0, "")
    while number == asked.start or (time.process_time() < until and harmful < HARMFUL_MAX):
        for name, target in targets.items():
            rng = Random(f"{name} {number}")
            data = make_input(rng, target.inputs)
            began = time.process_time()
            try:
                target.feed(rng, data)
            except Exception:
                harmful += 1
                print(f"{name} {number}: {data[:2000]!r}")
                traceback.print_exc(limit=-3)
            slowest = max(slowest, (time.process_time() - began, f"{name} {number}"))
        number += 1
    print(f"{number - asked.start} inputs for each of {', '.join(targets)}; {harmful} did harm.")
    print(f"The slowest took {slowest[0] * 1000:.0f} ms: {slowest[1]}.")
    return 1 if harmful else 0


if __name__ == "__main__":
    sys.exit(main())
