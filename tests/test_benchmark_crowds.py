"""The figures and tables of the benchmarks of overload, and the balancer files that they run."""

from pathlib import Path

import pytest

from bench.crowds import format_job, parse_job
from bench.harness.balancer import REST_PORT, S3_PORT, localize
from bench.harness.fixed_rate import BROKEN, TIMED_OUT, Result, count_failures, goodput, recovery_s
from dynamo.cli.balancers.upstreams import CA_FILE, Upstream, Upstreams
from dynamo.cli.commands.connect import BALANCERS
from tools.release.benchmarks import NO_FIGURE, parse_table


@pytest.mark.parametrize("tls_name", ["", "localhost"])
@pytest.mark.parametrize("program", BALANCERS)
def test_a_benchmark_changes_only_ports_paths_user_and_logging(program: str, tls_name: str) -> None:
    nodes = [Upstream("n1", "127.0.0.1:8001", "127.0.0.1:9001")]
    printed = BALANCERS[program](Upstreams(nodes, tls_name))
    local = localize(printed, {REST_PORT: 21111, S3_PORT: 22222}, Path("/own/ca.pem"))
    assert "127.0.0.1:21111" in local
    assert "127.0.0.1:22222" in local
    assert CA_FILE not in local
    for own, original in (("21111", "8080"), ("22222", "9080"), ("/own/ca.pem", CA_FILE)):
        local = local.replace(own, original)
    for before, after in zip(printed.splitlines(), local.splitlines(), strict=True):
        if before != after:
            assert not after
            assert before.strip().startswith(("user ", "group ", "log ", "option httplog"))


def test_goodput_counts_the_successes_that_end_within_the_window() -> None:
    results = [Result(10, ended, 200) for ended in (10.5, 11.5, 12.5, 13.5)] + [Result(10, 12, 503)]
    assert goodput(results, 2, warm_up_s=1) == 1
    assert goodput([], 2) == 0


def test_recovery_ends_with_the_last_second_that_is_slow_or_has_a_failure() -> None:
    normal = [Result(due, due + 0.1, 200) for due in (13, 10, 11, 12)]
    assert recovery_s(normal, 0.3) == 0
    assert recovery_s([Result(11.5, 12.5, 200), *normal], 0.3) == 2
    assert recovery_s([Result(12.5, 12.5, 503), *normal], 0.3) == 3


def test_each_failure_is_counted_once() -> None:
    statuses = [200, *[503] * 4, *[TIMED_OUT] * 3, BROKEN, BROKEN, 502]
    assert count_failures([Result(0, 1, status) for status in statuses]) == {
        "refused with 503": 4,
        "timed out": 3,
        "lost their connection": 2,
        "failed with another status": 1,
    }


def test_a_job_is_named_by_its_size_and_kind() -> None:
    assert parse_job("3000-clients").title == "Beside 3,000 clients"
    assert parse_job("1.2x").size == 1.2
    with pytest.raises(ValueError, match="is no job"):
        parse_job("0-downloads")


def test_a_cell_has_the_median_and_the_range_of_the_rounds() -> None:
    ours = [{"p99": p99, "down": 0.0} for p99 in (90.0, 10.0, 20.0)]
    assert parse_table(format_job("job", {"ours": ours, "peer": [{"p99": 5.0}]})) == {
        ("p99", "ours"): "20 (10\N{EN DASH}90)",
        ("p99", "peer"): "5",
        ("down", "ours"): "0",
        ("down", "peer"): NO_FIGURE,
    }
