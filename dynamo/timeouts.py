"""The timeouts that nodes and load balancers must agree on, in seconds.

Each layer waits longer than the one behind it. Otherwise it would resend a request that is still in
progress. `docs/internals/load-balancers.md` lists them with those of clients and peers, and
`tests/test_timeouts.py` checks the order of all.
"""


# A node.

REQUEST_S = 10.0
"""A running request waits for its replicas. The default of `limits.request_timeout`."""

SILENCE_S = 20.0
"""A client stops sending within a request. The default of `limits.silence_timeout`."""

IDLE_S = 75.0
"""A connection is unused, or its client does not read. The default of `limits.idle_timeout`."""

PROXIED_READER_S = 12 * IDLE_S
"""The same for a download through a proxy, whose buffers hide megabytes of a client's progress."""

QUEUE_S = 6 * REQUEST_S
"""A request waits for admission."""

SHORT_QUEUE_S = 2.0
"""The part of that wait for which `BALANCER_RESPONSE_S` allows."""

# A load balancer.

BALANCER_BURST_S = 6.0
"""Requests outpace responses. After this, a backlog of `REQUEST_S` in HAProxy is an overload."""

BALANCER_CONNECT_S = 2.0
BALANCER_CHECK_S = 3.0

BALANCER_RESPONSE_S = SHORT_QUEUE_S + REQUEST_S
"""A node without a backlog that is silent for this long is frozen or unreachable."""

BALANCER_UPLOAD_S = SILENCE_S + 5
"""The same for a streamed upload, during which the node may be waiting for the client."""

BALANCER_BACKLOG_S = QUEUE_S + REQUEST_S + 5
"""The response of a node with a backlog, or to a request that is slow by nature."""

BALANCER_ADMIN_S = 300.0
"""An administrative change, which is never resent, or a turn in HAProxy's queue."""

BALANCER_IDLE_S = IDLE_S - 15
"""The balancer closes an unused connection first, so no request meets a closing one."""
