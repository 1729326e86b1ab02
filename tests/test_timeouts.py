"""Each layer waits longer than the one behind it, and the manual has the same values."""

import re
from itertools import pairwise
from pathlib import Path

import pytest

from dynamo import timeouts
from dynamo.cli.balancers import haproxy
from dynamo.client import balanced_client, node_client, pipe_body, queue_wait, transport
from dynamo.http.admission_limit import STARVED_LIMIT_MIN
from dynamo.http.client_progress import BYTES_PER_S_MIN, SENDER_PAUSE_S
from dynamo.kernel.peers import peer_agent
from dynamo.kernel.settings import LimitsConfig

LIMITS = LimitsConfig()
QUEUE_S = timeouts.QUEUE_S
CLIENT_BACKLOG_S = node_client.READ_TIMEOUT_S + queue_wait.QUEUE_S

ORDERS = {
    "a silent node": (
        peer_agent.CONNECT_TIMEOUT_S,
        LIMITS.request_timeout,
        timeouts.BALANCER_RESPONSE_S,
        node_client.READ_TIMEOUT_S,
    ),
    "an unreachable node": (
        timeouts.BALANCER_CONNECT_S,
        node_client.PROBE_TIMEOUT_S,
        node_client.READ_TIMEOUT_S,
    ),
    "a backlog behind a balancer": (
        timeouts.SHORT_QUEUE_S,
        QUEUE_S + LIMITS.request_timeout,
        timeouts.BALANCER_BACKLOG_S,
        timeouts.SHORT_QUEUE_S + timeouts.BALANCER_BACKLOG_S,
        CLIENT_BACKLOG_S,
        timeouts.BALANCER_ADMIN_S,
    ),
    "a stalled upload": (LIMITS.silence_timeout, timeouts.BALANCER_UPLOAD_S),
    "an unused connection of a balancer": (timeouts.BALANCER_IDLE_S, LIMITS.idle_timeout),
    "an unused connection of a peer": (peer_agent.IDLE_S, LIMITS.idle_timeout),
    "7 MiB of buffers at 8 KiB/s": (7 * 1024 / 8, timeouts.PROXIED_READER_S),
}


@pytest.mark.parametrize("situation", ORDERS)
def test_the_inner_timeout_expires_first(situation):
    assert all(inner < outer for inner, outer in pairwise(ORDERS[situation]))


def test_haproxy_expects_a_backlog_as_soon_as_a_node_can_have_one():
    assert haproxy.UNQUEUED_PER_NODE <= STARVED_LIMIT_MIN


def test_the_manual_lists_the_timeouts():
    manual = (Path(__file__).parents[1] / "docs/internals/load-balancers.md").read_text()
    rows = re.findall(r"(?m)^\| (peer|node|balancer|client) \|[^|]+\| ([\d.]+) s", manual)
    expected = [("peer", peer_agent.CONNECT_TIMEOUT_S), ("peer", peer_agent.IDLE_S)]
    expected += [
        ("balancer" if name.startswith("BALANCER") else "node", seconds)
        for name, seconds in vars(timeouts).items()
        if name.endswith("_S")
    ]
    expected.append(("client", balanced_client.READY_TIMEOUT_S))
    expected += [
        ("client", seconds)
        for seconds in (
            transport.CONNECT_TIMEOUT_S,
            node_client.PROBE_TIMEOUT_S,
            node_client.READ_TIMEOUT_S,
        )
    ]
    expected.append(("client", CLIENT_BACKLOG_S))
    assert [(layer, float(seconds)) for layer, seconds in rows] == expected


def test_a_pipe_that_pauses_does_not_count_as_stalled():
    assert pipe_body.PIECE_INTERVAL_S < SENDER_PAUSE_S < LIMITS.silence_timeout
    assert pipe_body.PIECE_BYTES / pipe_body.PIECE_INTERVAL_S > BYTES_PER_S_MIN
