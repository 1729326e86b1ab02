"""The counters by label: their window, their bound, and the ranking."""

from random import Random

import pytest

from dynamo.features.usage import rules
from dynamo.features.usage.rules import (
    LABELS_MAX,
    STEPS,
    Counts,
    UsageTable,
    add_rows,
    fold_rows,
    select_busiest,
)


@pytest.mark.parametrize("seed", range(5))
def test_labels_stay_bounded_and_nothing_is_lost_while_names_come_and_go(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "LABELS_MAX", 20)
    rng, existing = Random(seed), set[str]()
    table = UsageTable("other", existing.__contains__)
    steps = [0]
    for number in range(3000):
        label = str(number // 10 + rng.randrange(5))
        existing ^= {label}
        table.add(label, Counts(1))
        steps[-1] += 1
        if rng.random() < 0.1:
            count = rng.choice((1, 1, 1, 3, 100))
            table.advance(count)
            steps += [0] * count
        window = table.read_window()
        assert sum(counts.requests for counts in window.values()) == sum(steps[-STEPS:])
        assert len(table.totals) <= 21
    assert table.totals["other"].requests > 0


def test_only_idle_labels_make_room_and_those_of_deleted_names_go(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rules, "LABELS_MAX", 3)
    table = UsageTable("other", lambda label: label != "deleted")
    for label in ("steady", "idle", "deleted", "late"):
        table.add(label, Counts(1))
    table.advance(STEPS - 1)
    assert list(table.totals) == ["other", "steady", "idle", "deleted"]
    table.advance(1)
    assert list(table.totals) == ["other", "steady", "idle"]
    for label in ("steady", "new", "newer", "newest"):
        table.add(label, Counts(1))
    requests = {label: counts.requests for label, counts in table.totals.items()}
    assert requests == {"other": 2, "steady": 2, "new": 1, "newer": 1}


@pytest.mark.parametrize("quiet_count", [LABELS_MAX, 5 * LABELS_MAX])
def test_the_window_has_the_busiest_however_many_others_there_are(quiet_count: int) -> None:
    table = UsageTable("other", lambda _: True)
    for number in range(2 * quiet_count):
        table.add(f"quiet{number}", Counts(1, 0, 0, 1))
        if number == quiet_count:
            table.add("busy", Counts(200))
            table.add("large", Counts(1, 0, 10**9))
    window = table.read_window()
    assert select_busiest({k: v for k, v in window.items() if k != "other"}, 2) == ["busy", "large"]
    assert (window["busy"], window["large"]) == (Counts(200), Counts(1, 0, 10**9))
    assert len(window) <= 2 * LABELS_MAX
    total = add_rows({"": counts} for counts in window.values())[""]
    assert total == Counts(2 * quiet_count + 201, 0, 10**9, 2 * quiet_count)


def test_a_busy_label_takes_the_series_that_has_rested_longest() -> None:
    table = UsageTable("other", lambda _: True, ("fixed",))
    table.add("oldest", Counts(5))
    table.advance(1)
    for number in range(LABELS_MAX - 1):
        table.add(f"quiet{number}", Counts(1))
    table.advance(1)
    labels = set(table.totals)
    table.add("busy", Counts(200))
    table.advance(1)
    table.add("busy", Counts(30))
    assert table.totals.keys() ^ labels == {"oldest", "busy"}
    assert (table.totals["other"], table.totals["busy"]) == (Counts(200), Counts(30))
    assert table.read_window()["busy"] == Counts(230)


def test_a_short_list_has_the_leader_in_bytes_too() -> None:
    rows = {"few": Counts(1, 0, 10**9), "many": Counts(90), "some": Counts(9), "other": Counts(2)}
    assert select_busiest(rows, 2) == ["many", "few"]
    assert fold_rows(rows, 2, "other") == {
        "few": rows["few"],
        "many": Counts(90),
        "other": Counts(11),
    }
