"""Tests of the rules by which a worker tries changes again."""

from math import inf
from random import Random

import pytest

from dynamo.features.deliveries.rules.backlog import PAUSE_MAX_S, Backlog
from dynamo.features.feed.rules.changes import Change


def change(key: str, order: int = 1, is_minor: bool = False) -> Change:
    return Change(key, "stored", None, "", order, order, is_minor)


def drain(backlog: Backlog, accepts, until: float, is_down=False, room=1000) -> list[float]:
    """Send one change at a time, and return the times of the tries."""
    now, tries = 0.0, []
    while (now := max(now, backlog.due_at)) < until:
        taken = backlog.take_batch(now, 1)
        tries.append(now)
        if accepts(taken[0].key, now):
            backlog.succeed(taken)
        else:
            backlog.fail(taken, now, is_down=is_down, capacity=room)
    return tries


@pytest.mark.parametrize("seed", range(40))
def test_follower_resuming_at_any_point_misses_nothing(seed: int) -> None:
    rng, feed, accepted = Random(seed), [], {}
    backlog, read, sending = Backlog("0", 0), 0, []
    for now in range(300):
        step = rng.random()
        if step < 0.3:
            keys = rng.sample("abcdefgh", rng.randrange(4))
            feed.append([change(key, now + 1, rng.random() < 0.3) for key in keys])
        if step < 0.4 and read < len(feed):
            read += 1
            backlog.add_page(feed[read - 1], str(read), now)
        elif step < 0.7 and (taken := backlog.take_batch(now, 3)):
            assert not {c.key for c in taken} & {c.key for batch in sending for c in batch}
            sending.append(taken)
        elif step < 0.97 and sending:
            taken = sending.pop(rng.randrange(len(sending)))
            if rng.random() < 0.5:
                backlog.succeed(taken)
                for each in taken:
                    accepted.setdefault(each.key, []).append(each)
            elif seed % 2:
                backlog.fail(taken, now, is_down=rng.random() < 0.3, capacity=3)
            else:
                sizes = {each.key: rng.choice([0, None]) for each in taken if rng.random() < 0.7}
                assert backlog.refuse(taken, sizes, now, capacity=8) == 0
                for each in (each for each in taken if each.key not in sizes):
                    accepted.setdefault(each.key, []).append(each)
        elif step >= 0.97:
            backlog = Backlog(backlog.position, 0, backlog.retry_list)
            read, sending = int(backlog.position), []
        assert len(backlog.retry_list) <= (3 if seed % 2 else 8)
        for passed in (each for page in feed[: int(backlog.position)] for each in page):
            kept = [*accepted.get(passed.key, ()), *backlog.retry_list]
            assert any(
                c.key == passed.key and c.order >= passed.order and c.is_minor <= passed.is_minor
                for c in kept
            )


def test_a_target_that_fails_every_third_attempt_causes_no_pause() -> None:
    backlog, count = Backlog("0", 0), iter(range(10**6))
    backlog.add_page([change(str(n)) for n in range(300)], "1", 0)
    assert set(drain(backlog, lambda key, now: next(count) % 3, inf)) == {0.0}
    assert (len(backlog), backlog.position) == (0, "1")


def test_files_that_are_always_rejected_block_nothing_and_are_kept() -> None:
    backlog, times = Backlog("0", 0), {}
    backlog.add_page([*(change(f"bad{n}") for n in range(100)), change("good")], "1", 0)
    tries = drain(backlog, lambda key, now: key == "good" and times.setdefault(key, now), 300)
    assert times["good"] < 15
    assert (backlog.position, len(backlog.refused_keys), len(backlog.retry_list)) == ("1", 100, 100)
    assert tries[-1] - tries[-2] == pytest.approx(PAUSE_MAX_S)
    assert max(drain(backlog, lambda key, now: True, inf)) <= 300 + PAUSE_MAX_S
    assert len(backlog) == 0


def test_a_target_that_is_down_gets_one_attempt_every_few_seconds() -> None:
    backlog = Backlog("0", 0)
    backlog.add_page([change(str(n)) for n in range(50)], "1", 0)
    tries = drain(backlog, lambda key, now: False, 1000, is_down=True)
    assert 1000 / PAUSE_MAX_S <= len(tries) <= 1000 / PAUSE_MAX_S + 10
    assert (backlog.position, backlog.refused_keys, backlog.retry_list) == ("0", [], [])


def test_file_that_makes_a_healthy_target_look_down_is_deferred() -> None:
    backlog = Backlog("0", 0)
    backlog.add_page([change("bad"), change("good")], "1", 0)
    drain(backlog, lambda key, now: key == "good", 10, is_down=True)
    assert (backlog.position, backlog.retry_list) == ("1", [change("bad")])


def refuse_all_but(backlog: Backlog, good: str, size: int, until: float) -> dict[str, list[float]]:
    """Let a target refuse each other file by name, and return the times of the tries."""
    now, tries = 0.0, dict[str, list[float]]()
    while (now := max(now, backlog.due_at)) < until:
        if taken := backlog.take_batch(now, 50):
            for each in taken:
                tries.setdefault(each.key, []).append(now)
            backlog.refuse(taken, {each.key: size for each in taken if each.key != good}, now, 9999)
    return tries


def test_thousands_of_rejected_files_cause_no_pause_and_are_all_counted() -> None:
    backlog = Backlog("0", 0)
    backlog.add_page([*(change(f"bad{n}") for n in range(2200)), change("good")], "1", 0)
    assert refuse_all_but(backlog, "good", 0, 2)["good"] == [0.0]
    assert (backlog.position, len(backlog.refused_keys), backlog.unrefused_count) == ("1", 2200, 0)
    assert len(Backlog("1", 0, backlog.retry_list, 2200).refused_keys) == 2200


def test_large_rejected_file_backs_off_to_weekly_retries() -> None:
    backlog, day_s = Backlog("0", 0), 86400
    backlog.add_page([change("large")], "1", 0)
    times = refuse_all_but(backlog, "", 13 * 2**20, 30 * day_s)["large"]
    assert sum(time < day_s for time in times) == 9
    assert times[-1] - times[-2] == pytest.approx(7 * day_s)
