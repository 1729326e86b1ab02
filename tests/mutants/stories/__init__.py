"""Short stories on whole simulated nodes, each with just the faults that some mutants need.

A story waits for events, not for the timing of a seed. It is judged only by what clients get.
"""

from tests.mutants.stories import buckets, reads, rings, writes
from tests.mutants.stories.stage import STORIES, WrongAnswer

__all__ = ["STORIES", "WrongAnswer", "buckets", "goes_right", "reads", "rings", "writes"]


def goes_right(story) -> bool:
    """Play a story. Return False if a client gets a wrong answer."""
    try:
        story()
    except WrongAnswer:
        return False
    return True
