"""Random operations on random nodes while links fail and recover. Acknowledged writes must last.

A seed determines all that happens. A failure names the seed and the faults.
"""

import pytest

from tests.support.random_faults import Story
from tests.support.random_seeds import make_seeds


@pytest.mark.parametrize("seed", make_seeds(range(40), 15, in_ci=20))
def test_acknowledged_writes_are_kept_and_deleted_data_does_not_return(seed: int) -> None:
    """Acknowledged writes can be read as soon as all nodes can be reached. Owners are equal once
    all hints are delivered. (Invariants I1, I2, I3, I6 and I11.)"""
    story = Story(seed, size=3 + seed % 4, big=seed % 4 == 0)
    story.tell(60)
    story.check_readable()
    story.cluster.hand_off()
    story.cluster.pass_time(1)
    story.check_drained()
    story.check_converged()
    assert story.acked


@pytest.mark.parametrize("seed", make_seeds(range(100, 120), 8, in_ci=12))
def test_crashes_lose_no_acknowledged_write(seed: int) -> None:
    """Nodes restart with what they had committed (I10). A coordinator may die before it has sent a
    write to all owners, so owners need not be equal yet."""
    story = Story(seed, size=3 + seed % 4, crashes=True)
    story.tell(60)
    story.check_readable()
    story.cluster.hand_off()
    story.cluster.pass_time(1)
    story.check_readable()


def test_the_same_seed_gives_the_same_run() -> None:
    ends = []
    for _ in range(2):
        story = Story(7)
        story.tell(40)
        records = {name: node.owned("alpha") for name, node in story.cluster.nodes.items()}
        ends.append((story.faults, sorted(story.acked), str(records)))
    assert ends[0] == ends[1]
