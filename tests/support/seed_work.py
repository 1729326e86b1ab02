"""Work for the child processes of `sim.seed_workers`.

The children import this module. It imports nothing, so that they start at once.
"""

import os
import time


def square(seed: int) -> int:
    """Return the square of a seed. Some seeds fail, die or hang instead."""
    if seed == 3:
        raise ValueError("three")
    if seed == 4:
        os._exit(9)
    if seed == 5:
        time.sleep(600)
    return seed * seed
