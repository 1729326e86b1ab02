"""Renders the configuration for HAProxy."""

from __future__ import annotations

from dynamo.features.s3.commands.balancers.routes import REPEATABLE, SLOW
from dynamo.features.s3.commands.balancers.upstreams import CA_FILE, Upstreams

SLOW_HANDSHAKE_MS = 250

WAITING_MIN = 1024
WAITING_PER_NODE = 64
"""While TLS handshakes are slow, this many requests may await a response."""


def render(upstreams: Upstreams) -> str:
    """Return a complete `haproxy.cfg`."""
    tls = _TLS % {"ca": CA_FILE, "name": upstreams.tls_name} if upstreams.tls_name else ""
    apis = {node.name: node.api for node in upstreams.nodes}
    connect_timeout = _TLS_CONNECT_TIMEOUT if tls else _CONNECT_TIMEOUT
    text = _HEAD % {"tls": tls, "connect_timeout": connect_timeout}
    shedding = ""
    if tls:
        text += _COUNTERS
        limit = max(WAITING_MIN, WAITING_PER_NODE * len(apis))
        shedding = _SHEDDING % {"limit": limit, "slow_ms": SLOW_HANDSHAKE_MS}
    text += _REST % {
        "shedding": _REST_EXEMPT + shedding if tls else "",
        "frontend": _FRONTEND,
        "repeatable": _render_acl("is_repeatable", REPEATABLE),
        "slow": _render_acl("is_slow", SLOW),
        "checked": _render_servers(apis, "check"),
        "tracking": _render_servers(apis, "track nodes/{name}"),
    }
    if s3 := {node.name: node.s3 for node in upstreams.nodes if node.s3}:
        text += _S3 % {
            "frontend": _FRONTEND,
            "shedding": _S3_EXEMPT + shedding if tls else "",
            "tracking": _render_servers(s3, "track nodes/{name}"),
        }
    return text


def _render_acl(name: str, patterns: tuple[str, ...]) -> str:
    return "\n".join(f"    acl {name} var(txn.route) -m reg '{each}'" for each in patterns)


def _render_servers(addresses: dict[str, str], health: str) -> str:
    nodes = addresses.items()
    lines = [f"    server {name} {address} {health.format(name=name)}" for name, address in nodes]
    lines += [f"    server {name}:unchecked {address} backup" for name, address in nodes]
    return "\n".join(lines)


_TLS = """\
    default-server ssl verify required ca-file %(ca)s verifyhost %(name)s
"""

_COUNTERS = """
backend dynamo_counters
    stick-table type string size 8 store conn_cur
"""

_REST_EXEMPT = """
    acl is_exempt path_reg '^/(healthz$|readyz$|metrics$|v1/(?!buckets/))'
    acl is_exempt path_reg '^/v1/buckets/[^/]+/changes/?$'
"""

_S3_EXEMPT = """
    acl is_exempt path_beg /minio/health/
"""

_SHEDDING = """\
    # Each waiting request costs a TLS handshake. For a minute after a slow one, limit the requests
    # that await a response. Downloads and event streams count only until their headers arrive.
    http-request track-sc1 str(started) table dynamo_counters unless is_exempt
    http-request set-var(txn.answered) int(0)
    http-request set-var(txn.answered) str(answered),table_conn_cur(dynamo_counters)
    acl is_full sc1_conn_cur,sub(txn.answered) gt %(limit)d
    acl is_congested date,sub(proc.slow_handshake_at) lt 60
    http-request return status 503 hdr Retry-After 1 content-type text/plain string \
"The load balancer is overloaded. Try again in a moment." if is_full is_congested
    http-response track-sc2 str(answered) table dynamo_counters if { sc1_tracked }
    http-response set-var-fmt(txn.connect_ms) %%Tc
    acl is_slow_handshake var(txn.connect_ms) -m int ge %(slow_ms)d
    http-response set-var(proc.slow_handshake_at) date if is_slow_handshake

"""

_CONNECT_TIMEOUT = "2s"
_TLS_CONNECT_TIMEOUT = "12s  # a burst delays handshakes, and repeating them would multiply it"

_HEAD = """\
# HAProxy in front of a cluster. `dynamo connect haproxy` prints this file for your nodes.
# Save it as /etc/haproxy/haproxy.cfg. docs/guides/load-balancers.md explains the settings.

global
    log stdout format raw daemon
    user haproxy
    group haproxy
    maxconn 9000
    no strict-limits  # start even if the limit on open files is too low for maxconn
    # By default, HAProxy stops reusing connections to nodes at a fifth of its file descriptors.
    tune.pool-low-fd-ratio 90
    tune.pool-high-fd-ratio 95
    # Only a request that fits into one buffer can be retried after it was sent.
    tune.bufsize 1114112
    tune.http.maxhdr 1024  # each metadata entry is a header

defaults
    mode http
    log global
    option httplog
    option dontlognull
    option abortonclose
    timeout connect %(connect_timeout)s
    timeout http-request 20s
    timeout http-keep-alive 60s
    timeout client 75s
    timeout server 12s  # just above limits.request_timeout
    timeout check 3s

    balance leastconn
    http-reuse always
    retries 5
    option redispatch 1
    # Health checks lag behind. While no node passes them, try all nodes instead of failing at once.
    option allbackups
    default-server inter 1s fastinter 250ms downinter 250ms fall 2 rise 1
%(tls)s"""

_FRONTEND = """\
    http-request set-header X-Forwarded-For %[src]
    http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
    http-request del-header X-Forwarded-Host

    # Retrying a write is safe only with an idempotency key. Add one if the client has sent none.
    acl has_key req.hdr(Idempotency-Key) -m found
    acl has_key req.hdr(amz-sdk-invocation-id) -m found
    http-request set-header Idempotency-Key balancer-%[uuid] unless has_key

    # Retries would multiply an overload. Let nodes report it as 429, and give clients the 503.
    http-request set-header X-Overload-Status 429
    http-response set-status 503 if { status 429 }

    # Buffer a body of up to 1 MiB, plus the other fields of a form, and stream larger ones.
    acl is_large req.hdr_val(Content-Length) gt 1064960
    acl is_large req.body_len gt 1064960
    http-request wait-for-body time 1h unless is_large"""

_REST = """
frontend dynamo
    # Before you listen on a public address, set `access: keys` on the nodes, and enable TLS.
    bind 127.0.0.1:8080
    # bind :443 ssl crt /etc/dynamo/balancer.pem
%(frontend)s

    http-request set-var(txn.path) path
    http-request set-var(txn.route) 'method,concat(" ",txn.path)'
%(repeatable)s
    use_backend nodes_once if is_large || !is_repeatable
    default_backend nodes

backend nodes
    option httpchk GET /readyz
    retry-on conn-failure empty-response response-timeout 503
%(slow)s
    http-request set-timeout server 75s if is_slow
%(shedding)s%(checked)s

# Streamed uploads and administrative changes are sent only once. Each opens a new connection, so
# that it can still move to another node if that fails.
backend nodes_once
    option http-server-close
    http-reuse never
    timeout server 25s  # just above limits.silence_timeout
%(repeatable)s
    http-request set-timeout server 300s unless is_repeatable
%(tracking)s
"""

_S3 = """
frontend dynamo_s3
    bind 127.0.0.1:9080
    # bind :9443 ssl crt /etc/dynamo/balancer.pem
%(frontend)s
    use_backend s3_once if is_large
    default_backend s3

backend s3
    retry-on conn-failure empty-response response-timeout 503
    # Copies, bulk deletes and multipart completions may take long.
    http-request set-timeout server 75s if { req.hdr(x-amz-copy-source) -m found }
    http-request set-timeout server 75s if { query -i -m sub x-amz-copy-source }
    http-request set-timeout server 75s if METH_POST { query -m sub delete uploadId }
%(shedding)s%(tracking)s

backend s3_once
    option http-server-close
    http-reuse never
    timeout server 25s
%(tracking)s
"""
