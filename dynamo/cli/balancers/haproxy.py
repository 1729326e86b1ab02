"""Renders the configuration for HAProxy."""

from dynamo.cli.balancers.durations import DURATIONS
from dynamo.cli.balancers.routes import (
    KEEPALIVE_ROUTES,
    NODE_ROUTES,
    REPEATABLE_ROUTES,
    SLOW_ROUTES,
)
from dynamo.cli.balancers.upstreams import CA_FILE, Upstreams, find_host_name
from dynamo.timeouts import BALANCER_BURST_S, REQUEST_S, SHORT_QUEUE_S

WAITING_PER_NODE = 32
"""A burst opens this many TLS connections to a node, and as many for its overflow."""

UNQUEUED_PER_NODE = 12
"""A node queues nothing below this many requests (`dynamo.http.admission_limit`)."""


def render_config(upstreams: Upstreams) -> str:
    """Return a complete `haproxy.cfg`."""
    tls = _TLS % {"ca": CA_FILE, "name": upstreams.tls_name} if upstreams.tls_name else ""
    config = _HEAD % {
        **DURATIONS,
        "tls": tls,
        "connect_timeout": _TLS_CONNECT_TIMEOUT % DURATIONS if tls else DURATIONS["connect_s"],
        "resolvers": _RESOLVERS if upstreams.host_names else "",
    }
    api_addresses = {node.name: node.api for node in upstreams.nodes}
    config += _REST % {
        **_render_shared_sections("nodes", api_addresses, upstreams, _REST_ERROR),
        "repeatable": _render_acl("is_repeatable", REPEATABLE_ROUTES),
        "keepalive": _render_acl("offers_keepalive", KEEPALIVE_ROUTES),
        "slow": _render_acl("is_slow", SLOW_ROUTES),
        "for_one_node": _render_acl("is_for_one_node", NODE_ROUTES),
        "addressee": _render_addressee(upstreams),
        "checked": _render_servers(api_addresses, "check", upstreams),
    }
    if s3_addresses := {node.name: node.s3 for node in upstreams.nodes if node.s3}:
        config += _S3 % {
            **_render_shared_sections("s3", s3_addresses, upstreams, _S3_ERROR),
            "errors": "\n".join(
                f"    http-error status {status} {_S3_ERROR % message}"
                for status, message in _FAILURE_MESSAGES.items()
            ),
        }
    return config


def _render_shared_sections(
    backend: str, addresses: dict[str, str], upstreams: Upstreams, error_template: str
) -> dict[str, str]:
    """Return the parts that the REST and S3 ports have in common."""
    values = {
        **DURATIONS,
        "backend": backend,
        "s3_connections": _S3_CONNECTIONS if any(node.s3 for node in upstreams.nodes) else "",
        "refusal": error_template % "The load balancer is overloaded. Try again in a moment.",
        "tracking": _render_servers(addresses, "track nodes/{name}", upstreams),
        "unqueued": str(UNQUEUED_PER_NODE * len(addresses)),
        "per_node": str(WAITING_PER_NODE),
        "connections": str(WAITING_PER_NODE * len(addresses)),
        "burst": f"{BALANCER_BURST_S:.0f}",
        "windows": f"{REQUEST_S / SHORT_QUEUE_S:.0f}",
    }
    return {
        **values,
        "frontend": _FRONTEND % values,
        "shedding": _SHEDDING % values if upstreams.tls_name else "",
        "overflow": _OVERFLOW % values if upstreams.tls_name else "",
        "divert": _DIVERT % values if upstreams.tls_name else "",
    }


def _render_acl(name: str, patterns: tuple[str, ...]) -> str:
    return "\n".join(f"    acl {name} var(txn.route) -m reg '{pattern}'" for pattern in patterns)


def _list_dns_nodes(upstreams: Upstreams) -> list[str]:
    return [node.name for node in upstreams.nodes if find_host_name(node.api)]


def _render_servers(addresses: dict[str, str], check_options: str, upstreams: Upstreams) -> str:
    dns_nodes = _list_dns_nodes(upstreams)
    servers = list(addresses.items())
    for name, address in addresses.items():
        if name in dns_nodes:
            options = " resolvers dynamo init-addr none" if find_host_name(address) else ""
            servers.append((f"{name}:dns", address + options))
    lines = [
        f"    server {name} {address} {check_options.format(name=name)}"
        for name, address in servers
    ]
    lines += [f"    server {name}:unchecked {address} backup" for name, address in servers]
    return "\n".join(lines)


def _render_addressee(upstreams: Upstreams) -> str:
    """A leaving node fails its health check, but must still get the request that keeps it."""
    rules = [("", "found"), (":unchecked", "found")]
    if dns_nodes := " ".join(_list_dns_nodes(upstreams)):
        # HAProxy tries no further rule after one whose server does not exist.
        rules[1:1] = [(suffix, f"str {dns_nodes}") for suffix in (":dns", ":dns:unchecked")]
    return "\n".join(
        f"    use-server %[var(txn.node)]{suffix} if {{ var(txn.node) -m {match} }}"
        for suffix, match in rules
    )


_REST_ERROR = 'hdr Retry-After 1 content-type text/plain string "%s"'

_S3_ERROR = (
    "hdr Retry-After 1 content-type application/xml "
    'string "<Error><Code>SlowDown</Code><Message>%s</Message></Error>"'
)

_FAILURE_MESSAGES = {
    502: "A node failed before it responded. The request may have taken effect.",
    503: "The load balancer found no available node. Try again in a moment.",
    504: "No node responded in time. The request may have taken effect.",
}

_TLS = """\
    # Without sni, HAProxy 3.3 would check the certificates against each client's Host header.
    default-server ssl verify required ca-file %(ca)s verifyhost %(name)s sni str(%(name)s)
"""

_RESOLVERS = """\
    default-server init-addr last,libc,none resolve-prefer ipv4 resolve-opts allow-dup-ip

# A node with a host name has two entries. One is resolved at startup, also by /etc/hosts and search
# domains. The other, NAME:dns, follows DNS. An entry without an address is not used.
resolvers dynamo
    parse-resolv-conf
"""

_SHEDDING = """
    # Each request that waits in a node costs a TLS handshake, so most of a backlog waits here. Like
    # a node, refuse the excess once the backlog is long and has grown for %(burst)s seconds.
    http-request set-var(txn.sent) queue(%(backend)s_overflow),neg,add(txn.waiting)
    acl has_sent_many var(txn.sent) -m int gt %(connections)s
    acl has_sent_enough var(txn.sent),mul(2),sub(txn.recent) -m int gt 0
    acl is_full var(txn.waiting) -m int gt %(connections)s
    acl is_growing sc1_conn_rate,sub(txn.recent) gt %(unqueued)s
    acl is_sustained date,sub(proc.steady_at) ge %(burst)s
    acl is_long var(txn.recent),mul(%(windows)s),sub(txn.waiting) -m int lt 0
    http-request set-var(proc.steady_at) date if { sc1_tracked } !is_growing
    http-request set-var(proc.overloaded) bool(false) if { sc1_tracked } !is_growing
    http-request set-var(proc.overloaded) bool(true) if { sc1_tracked } is_sustained is_long
    http-request return status 503 %(refusal)s \
if { sc1_tracked } is_full is_behind { var(proc.overloaded) -m bool }
"""

_S3_CONNECTIONS = """
    http-request set-var(txn.open) fe_conn(dynamo_s3),add(txn.open)"""

_DIVERT = """
    use_backend %(backend)s_overflow if { sc1_tracked } has_sent_many has_sent_enough"""

_OVERFLOW = """
backend %(backend)s_overflow
    retry-on conn-failure empty-response response-timeout 503
    timeout queue %(admin_s)s  # long downloads may hold the connections
    timeout server %(backlog_s)s
    default-server maxconn %(per_node)s
%(tracking)s
"""

_TLS_CONNECT_TIMEOUT = (
    "%(response_s)s  # a burst delays handshakes, and repeating them would multiply it"
)

_HEAD = """\
# HAProxy in front of a cluster. `dynamo connect haproxy` prints this file for your nodes.
# Save it as /etc/haproxy/haproxy.cfg. docs/guides/load-balancers.md explains the settings.

global
    log stdout format raw daemon
    user haproxy
    group haproxy
    setenv DYNAMO_MAXCONN 9000  # the limits for an overload follow this number
    maxconn "$DYNAMO_MAXCONN"
    set-var proc.maxconn "int($DYNAMO_MAXCONN)"
    no strict-limits  # start even if the limit on open files is too low for maxconn
    # By default, HAProxy stops reusing connections to nodes at a fifth of its file descriptors.
    tune.pool-low-fd-ratio 90
    tune.pool-high-fd-ratio 95
    # Only a request that fits into one buffer can be retried after it was sent. Each request that
    # waits for a node takes one.
    tune.bufsize 81920
    tune.http.maxhdr 1024  # each metadata entry is a header

defaults
    mode http
    log global
    option httplog
    option dontlognull
    option abortonclose
    timeout connect %(connect_timeout)s
    timeout http-request %(silence_s)s
    timeout http-keep-alive %(idle_s)s
    timeout client %(reader_s)s  # buffers hide the progress of a slow client
    timeout server %(response_s)s  # just above limits.request_timeout
    timeout check %(check_s)s

    balance leastconn
    http-reuse always
    retries 5
    option redispatch 1
    # Health checks lag behind. While no node passes them, try all nodes instead of failing at once.
    option allbackups
    default-server inter 1s fastinter 250ms downinter 250ms fall 2 rise 1
%(tls)s%(resolvers)s
backend dynamo_counters
    stick-table type string size 8 store conn_cur,conn_rate(%(short_queue_s)s)
"""

_FRONTEND = """\
    http-request set-header X-Forwarded-For %%[src]
    http-request set-header X-Forwarded-Proto %%[ssl_fc,iif(https,http)]
    http-request del-header X-Forwarded-Host

    # Retrying a write is safe only with an idempotency key. Add one if the client has sent none.
    acl has_key req.hdr(Idempotency-Key) -m found
    acl has_key req.hdr(amz-sdk-invocation-id) -m found
    http-request set-header Idempotency-Key balancer-%%[uuid] unless has_key

    # Retries would multiply an overload. Let nodes report it as 429, and give clients the 503.
    http-request set-header X-Overload-Status 429
    http-response set-status 503 if { status 429 }

    # HAProxy's own errors hold no secret, so any web page may read them.
    http-request set-var(txn.origin) req.fhdr(Origin)
    http-response unset-var(txn.origin)
    http-after-response set-header Access-Control-Allow-Origin %%[var(txn.origin)] \
if { var(txn.origin) -m found } { status 502:504 }

    # Buffer a body of up to 64 KiB, and stream larger ones.
    acl is_large req.hdr_val(Content-Length) gt 65536
    acl is_large req.body_len gt 65536
    http-request set-var(txn.began) date(0,ms)
    http-request wait-for-body time 1h unless is_large
    # A link must not expire while its upload is buffered, so tell the nodes how long that took.
    http-request set-header X-Forwarded-For %%[src]%%%%age=%%[date(0,ms),sub(txn.began)]ms \
if { method PUT POST }

    # Count the requests that await a response. Downloads count only until their headers arrive.
    http-request track-sc1 str(started) table dynamo_counters unless is_exempt || is_large
    http-response track-sc2 str(answered) table dynamo_counters if { sc1_tracked }
    http-request set-var(txn.answered) str(answered),table_conn_cur(dynamo_counters)
    http-request set-var(txn.answered,ifnotset) int(0)
    http-request set-var(txn.recent) str(answered),table_conn_rate(dynamo_counters)
    http-request set-var(txn.recent,ifnotset) int(0)
    http-request set-var(txn.waiting) str(started),table_conn_cur(dynamo_counters),sub(txn.answered)
    # If they are more than the responses of the last %(short_queue_s)s, a silent node is busy, \
not frozen.
    acl is_crowded var(txn.waiting) -m int gt %(unqueued)s
    acl is_behind var(txn.waiting),sub(txn.recent) -m int gt 0
    http-request set-var(txn.backlog) bool(true) if is_crowded is_behind !is_exempt

    # Beyond maxconn, clients would wait unseen in the kernel. Near it, keep no connection alive.
    http-request set-var(txn.open) fe_conn(dynamo)%(s3_connections)s
    http-after-response set-header Connection close \
if { var(txn.open),mul(100),div(proc.maxconn) -m int ge 85 }
    # If waiting requests take most connections, tell the nodes, and then refuse the excess.
    http-request set-var(txn.load) \
be_conn(%(backend)s_once),add(txn.waiting),mul(100),div(proc.maxconn)
    http-request del-header X-Backlog
    http-request set-header X-Backlog full if { var(txn.load) -m int ge 85 }
    http-request return status 503 %(refusal)s if { var(txn.load) -m int ge 92 } !is_exempt"""

_REST = """
frontend dynamo
    # Before you listen on a public address, set `access: keys` on the nodes, and enable TLS.
    bind 127.0.0.1:8080
    # bind :443 ssl crt /etc/dynamo/balancer.pem alpn http/1.1
    acl is_exempt path_reg '^/($|healthz$|readyz$|metrics$|status/?$|v1$|v1/(?!buckets|links))'
    acl is_exempt path_reg '^/v1/buckets/[^/]+/changes/?$'
%(frontend)s
%(shedding)s
    http-request set-var(txn.path) path
    http-request set-var(txn.route) 'method,concat(" ",txn.path)'
%(repeatable)s
    http-request set-var(txn.repeat) bool(true) if is_repeatable
    # Without keepalives, a node that copies a large file is as silent as a frozen one.
%(keepalive)s
    http-request set-var(txn.repeat) bool(true) if offers_keepalive { urlp(keepalive) -m str true }
    # A request about one node goes to that node, even if it has the most connections.
%(for_one_node)s
    http-request set-var(txn.node) req.hdr(Dynamo-Node),url_dec if is_for_one_node
    use_backend nodes_once if is_large || !{ var(txn.repeat) -m found }%(divert)s
    default_backend nodes

backend nodes
    option httpchk GET /readyz
    retry-on conn-failure empty-response response-timeout 503
%(slow)s
    http-request set-timeout server %(backlog_s)s if is_slow
    http-request set-timeout server %(backlog_s)s if { var(txn.backlog) -m found }
%(addressee)s
%(checked)s
%(overflow)s
# Streamed uploads and administrative changes are sent only once. Each opens a new connection, so
# that it can still move to another node if that fails.
backend nodes_once
    option http-server-close
    http-reuse never
    timeout server %(upload_s)s  # just above limits.silence_timeout
    http-request set-timeout server %(backlog_s)s if { var(txn.backlog) -m found } \
|| { be_conn gt %(unqueued)s }
    http-request set-timeout server %(admin_s)s unless { var(txn.repeat) -m found }
%(addressee)s
%(tracking)s
"""

_S3 = """
frontend dynamo_s3
    bind 127.0.0.1:9080
    # bind :9443 ssl crt /etc/dynamo/balancer.pem alpn http/1.1

    # S3 clients cannot read HAProxy's own error pages.
%(errors)s

    acl is_exempt path_beg /minio/health/
%(frontend)s
%(shedding)s
    use_backend s3_once if is_large%(divert)s
    default_backend s3

backend s3
    retry-on conn-failure empty-response response-timeout 503
    # Copies, bulk deletes and multipart completions may take long.
    http-request set-timeout server %(backlog_s)s if { req.hdr(x-amz-copy-source) -m found }
    http-request set-timeout server %(backlog_s)s if { query -i -m sub x-amz-copy-source }
    http-request set-timeout server %(backlog_s)s if METH_POST { query -m sub delete uploadId }
    http-request set-timeout server %(backlog_s)s if { var(txn.backlog) -m found }
%(tracking)s
%(overflow)s
backend s3_once
    option http-server-close
    http-reuse never
    timeout server %(upload_s)s
    http-request set-timeout server %(backlog_s)s if { var(txn.backlog) -m found } \
|| { be_conn gt %(unqueued)s }
%(tracking)s
"""
