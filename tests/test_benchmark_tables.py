"""The benchmarks' latencies and tables, and the README's ratios that follow from them."""

import math
from contextlib import nullcontext

import pytest

from bench.harness.everyday_requests import format_tail, time_requests
from bench.harness.headlines import format_headlines
from tools.release.benchmarks import (
    CROWD_ROW,
    NO_FIGURE,
    PAGE,
    STALLED_ROW,
    find_times,
    is_ratio_of,
    parse_table,
    read_section,
    read_tables,
)
from tools.release.project import ROOT

PEERS = """<!-- peers: begin -->
| ms per request | dynamo | dynamo, TLS | MinIO | MinIO, TLS | Garage |
| --- | ---: | ---: | ---: | ---: | ---: |
| PUT | 2.0 (1.9-2.1) | 4.0 (3.9-4.1) | 3.0 (2.9-3.1) | 3.2 (3.1-3.3) | 5.0 (4.9-5.1) |
| its CPU time | 1 | 1 | 1 | 1 | 1 |
| PUT, 1 client | 1 | 1 | 1 | 1 | 1 |
| failed requests | 0 | 0 | 1 | 0 | 0 |
<!-- peers: end -->
"""
STALLS = """<!-- gray_requests: begin -->
| p90 / maximum, ms | dynamo: healthy | dynamo: stalls | MinIO: stalls | Garage: stalls |
| --- | ---: | ---: | ---: | ---: |
| GET 4 KiB, 3 nodes | 2.0 / 3.0 | 4.0 / 25 | 600 / 700 | 40 / 700 |
| GET 4 KiB, 6 nodes | 2.0 / 3.0 | 9.0 / 25 | 600 / 700 | 40 / 700 |
<!-- gray_requests: end -->
"""
CROWDS = """<!-- crowds: begin -->
3 servers.

| Beside 50 clients | dynamo | MinIO |
| --- | ---: | ---: |
| light key: p99, ms | 10 (9-11) | 20 (19-21) |

| Beside 500 clients | dynamo | MinIO |
| --- | ---: | ---: |
| light key: p50, ms | 50 (40-60) | 100 (90-110) |
| light key: p99, ms | 100 (90-110) | 1200 (1100-1300) |

| Beside 200 downloads | dynamo | MinIO |
| --- | ---: | ---: |
| light key: p99, ms | 200 (190-210) | 600 (590-610) |
<!-- crowds: end -->
"""


def test_a_store_with_tls_is_compared_with_dynamo_with_tls() -> None:
    ratios = parse_table(format_headlines(PEERS))
    assert {cell: ratio for cell, ratio in ratios.items() if ratio != NO_FIGURE} == {
        ("PUT", "MinIO"): "1.5",
        ("PUT", "MinIO, TLS"): "0.80",
        ("PUT", "Garage"): "2.5",
    }


def test_the_row_of_a_stall_compares_three_nodes_of_which_one_stalls() -> None:
    last_row = format_headlines(PEERS + STALLS).splitlines()[-1]
    assert last_row.replace(NO_FIGURE, "-") == f"| {STALLED_ROW} | 150 | - | 10.0 | - | - |"


def test_the_row_of_a_crowd_comes_from_the_table_of_500_clients() -> None:
    last_row = format_headlines(PEERS + STALLS + CROWDS).splitlines()[-1]
    assert last_row.replace(NO_FIGURE, "-") == f"| {CROWD_ROW} | 12.0 | - | - | - | - |"


def test_failed_requests_give_no_ratio() -> None:
    with pytest.raises(SystemExit, match="too many requests failed"):
        format_headlines(PEERS + STALLS.replace("600 / 700", "inf / inf, 9 failed"))


@pytest.mark.parametrize(
    ("load", "store", "right", "wrong"),
    [
        ("PUT", "MinIO, TLS", "0.80", "1.6"),
        (STALLED_ROW, "MinIO", "150", "300"),
        (STALLED_ROW, "Garage", "10.0", NO_FIGURE),
        (STALLED_ROW, "SeaweedFS", NO_FIGURE, "1.0"),
        (CROWD_ROW, "MinIO", "12.0", "3.0"),
    ],
)
def test_a_release_checks_each_kind_of_ratio(load: str, store: str, right: str, wrong: str) -> None:
    times = find_times(read_tables(PEERS + STALLS + CROWDS), load, store)
    assert is_ratio_of(right, times)
    assert not is_ratio_of(wrong, times)


def test_the_readme_has_the_ratios_of_the_published_tables() -> None:
    expected = format_headlines((ROOT / PAGE).read_text())
    assert read_section(ROOT, "README.md", "headlines").strip() == expected


def test_a_failed_request_is_infinitely_slow_and_an_empty_turn_has_no_time() -> None:
    def fail() -> None:
        raise OSError("503")

    turns = [("good", lambda: None), ("absent", None), ("bad", fail)]
    times_ms = dict(time_requests(turns, math.inf, nullcontext()))
    assert times_ms.keys() == {"good", "bad"}
    assert 0 <= times_ms["good"] < times_ms["bad"] == math.inf


def test_a_cell_has_the_p90_the_maximum_and_the_failures() -> None:
    assert format_tail(range(20, 0, -1)) == "18.0 / 20"
    assert format_tail([5.0] * 9 + [math.inf]) == "5.0 / inf, 1 failed"
    assert format_tail([]) == NO_FIGURE
