"""Detection of a disk that was restored to an earlier state."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.wire.commit_watermarks import (
    BOOTS_MAX,
    CommitWatermarkTracker,
    MessageOrigin,
    was_rolled_back,
)

origins = st.builds(
    MessageOrigin,
    name=st.sampled_from(["n1", "n2"]),
    directory=st.integers(1, 2),
    boot=st.sampled_from(["a", "b", "c"]),
    commit=st.integers(0, 9),
)


@given(st.lists(origins))
def test_the_highest_commit_of_each_start_is_kept(said: list[MessageOrigin]) -> None:
    sightings = CommitWatermarkTracker()
    for origin in said:
        sightings.record_message(origin)
    told = {name: sightings.watermarks_of(name) for name in ("n1", "n2")}
    for name in ("n1", "n2"):
        for boot in ("a", "b", "c"):
            commits = [o.commit for o in said if (o.name, o.boot) == (name, boot)]
            kept = [o.commit for o in told.get(name, ()) if o.boot == boot]
            assert kept == ([max(commits)] if commits else [])


def test_only_the_last_starts_are_remembered() -> None:
    sightings = CommitWatermarkTracker()
    for number in range(BOOTS_MAX + 2):
        sightings.record_message(MessageOrigin("n1", 1, str(number), number))
    assert [o.boot for o in sightings.watermarks_of("n1")] == ["2", "3", "4", "5"]


def test_a_disk_below_a_commit_that_peers_saw_was_rolled_back() -> None:
    mine = MessageOrigin("n1", 7, "now", 100)
    assert was_rolled_back(mine, [MessageOrigin("n1", 7, "before", 101)])


def test_a_disk_at_the_commit_that_peers_saw_was_not_rolled_back() -> None:
    mine = MessageOrigin("n1", 7, "now", 100)
    assert not was_rolled_back(mine, [MessageOrigin("n1", 7, "before", 100)])


def test_commits_of_the_running_process_do_not_count() -> None:
    assert not was_rolled_back(
        MessageOrigin("n1", 7, "now", 100), [MessageOrigin("n1", 7, "now", 150)]
    )


def test_a_disk_that_returns_after_another_has_replaced_it_was_rolled_back() -> None:
    old, new = MessageOrigin("n1", 7, "now", 100, 4), MessageOrigin("n1", 8, "before", 3, 5)
    assert was_rolled_back(old, [new])
    assert not was_rolled_back(new, [old])
    assert not was_rolled_back(MessageOrigin("n1", 9, "empty", 0, 0), [old, new])


def test_commits_of_another_data_directory_do_not_count() -> None:
    assert not was_rolled_back(
        MessageOrigin("n1", 7, "now", 3), [MessageOrigin("n1", 6, "before", 900)]
    )
