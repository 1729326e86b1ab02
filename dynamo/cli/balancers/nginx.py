"""Renders the configuration for nginx."""

from dynamo.cli.balancers.durations import DURATIONS
from dynamo.cli.balancers.routes import KEEPALIVE_ROUTES, REPEATABLE_ROUTES, SLOW_ROUTES
from dynamo.cli.balancers.upstreams import CA_FILE, Upstreams, find_host_name

TRIES_MAX = 6


def render_config(upstreams: Upstreams) -> str:
    """Return a file for `/etc/nginx/conf.d`."""
    rules = [f'    "~{pattern}" @slow;' for pattern in SLOW_ROUTES]
    rules += [f'    "~{pattern}" $dynamo_by_size;' for pattern in REPEATABLE_ROUTES]
    rules += [f'    "~{pattern}" $dynamo_by_keepalive;' for pattern in KEEPALIVE_ROUTES]
    config = _HEAD + _REST % {
        "rules": "\n".join(rules),
        **_render_shared_sections("dynamo", [node.api for node in upstreams.nodes], upstreams),
    }
    if addresses := [node.s3 for node in upstreams.nodes if node.s3]:
        on_failure = "$dynamo_s3_after_failure"
        config += _S3 % _render_shared_sections("dynamo_s3", addresses, upstreams, on_failure)
    return config


def _render_shared_sections(
    name: str, addresses: list[str], upstreams: Upstreams, on_failure: str = "@failed"
) -> dict[str, str]:
    """Return the parts that the REST and S3 ports have in common."""
    tls_name = upstreams.tls_name
    backups = addresses if len(addresses) >= TRIES_MAX else 2 * addresses
    values = {
        **DURATIONS,
        "tries": str(min(len(backups), TRIES_MAX)),
        "name": name,
        "url": f"https://{name}" if tls_name else f"http://{name}",
        "tls": _TLS % {"ca": CA_FILE, "name": tls_name} if tls_name else "",
        "handshake_s": DURATIONS["response_s" if tls_name else "connect_s"],
        "resolver": _RESOLVER % upstreams.resolver if upstreams.resolver else "",
        "servers": _render_servers(addresses, "", upstreams),
        "backups": _render_servers(backups, " max_fails=0 backup", upstreams),
        "on_failure": on_failure,
        "refusal": _REFUSAL_HEADERS,
        "overloaded": "The cluster is overloaded. Try again in a moment.",
    }
    return {**values, "upstream": _UPSTREAM % values, "server": _SERVER % values}


def _render_servers(addresses: list[str], options: str, upstreams: Upstreams) -> str:
    lines = []
    for address in addresses:
        name = find_host_name(address)
        port = address.rpartition(":")[2]
        if name and upstreams.resolver:
            line = f"{address}{options} resolve;"
        elif not name or upstreams.resolved is None:
            line = f"{address}{options};"
        elif name in upstreams.resolved:
            line = f"{upstreams.resolved[name]}:{port}{options};  # {address}"
        else:
            line = f"0.0.0.0:{port}{options} down;  # {address} did not resolve"
        lines.append(f"    server {line}")
    return "\n".join(lines)


_RESOLVER = "\n    resolver %s valid=5s;"

_HEAD = """\
# nginx in front of a cluster. `dynamo connect nginx` prints this file for your nodes.
# Save it as /etc/nginx/conf.d/dynamo.conf. docs/guides/load-balancers.md explains the settings.
# Each request takes two worker_connections, which only nginx.conf can set. Raise them to 20000.

# Retrying a write is safe only with an idempotency key. Add one if the client has sent none.
map "$http_idempotency_key$http_amz_sdk_invocation_id" $dynamo_idempotency_key {
    ""      balancer-$request_id;
    default $http_idempotency_key;
}

# A link must not expire while its upload is spooled, so tell the nodes how long that took.
map $request_method $dynamo_forwarded_for {
    volatile;
    PUT     "$remote_addr%age=${request_time}s";
    POST    "$remote_addr%age=${request_time}s";
    default $remote_addr;
}

# Uploads of 100 MB or more are expensive to resend, so they get the longer timeout.
# Requests under 100 kB fit into memory.
map "$http_content_length$http_transfer_encoding" $dynamo_by_size {
    "~[0-9]{9}"       @slow;
    "~[0-9]{6}|[a-z]" @upload;
    default           @fast;
}

# Only a spooled upload can be resent. A streamed one has to keep its place in the node's queue.
map "$dynamo_backlog $request_body_file" $dynamo_backlog_header {
    volatile;
    "upload "   "";
    "~^upload " return;
    default     $dynamo_backlog;
}

map $request_body_file $dynamo_after_timeout {
    ""      @timed_out;
    default @backlog;
}
"""

_UPSTREAM = """\
upstream %(name)s {
    zone %(name)s 1m;
    least_conn;%(resolver)s
    # After a failure, nginx avoids a node for 10 seconds.
%(servers)s
    # A rolling restart can disable all of the entries above. These are never disabled. Keep at
    # least proxy_next_upstream_tries of them, or nginx replaces the nodes' 503 with its own 502.
%(backups)s
    keepalive 32;
    keepalive_timeout %(idle_s)s;  # less than limits.idle_timeout of the nodes
}"""

_TLS = """
    proxy_ssl_verify on;
    proxy_ssl_verify_depth 10;
    proxy_ssl_trusted_certificate %(ca)s;
    proxy_ssl_name %(name)s;
    proxy_ssl_protocols TLSv1.2 TLSv1.3;
"""

_SERVER = """\
    # ssl_certificate     /etc/dynamo/balancer.pem;
    # ssl_certificate_key /etc/dynamo/balancer.pem;
    ssl_protocols TLSv1.2 TLSv1.3;

    # nginx spools each upload to its disk, so that it can send it to another node.
    client_max_body_size 5121m;  # limits.max_object_bytes, plus the other fields of a form
    client_body_buffer_size 128k;
    large_client_header_buffers 4 64k;
    ignore_invalid_headers off;  # keeps metadata such as user_id and app.version

    proxy_http_version 1.1;
    proxy_set_header Connection "";
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $dynamo_forwarded_for;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Host "";
    proxy_set_header Idempotency-Key $dynamo_idempotency_key;
    proxy_set_header X-Backlog $dynamo_backlog_header;

    # Retries would multiply an overload. Let nodes report it as 429, and give clients the 503.
    proxy_set_header X-Overload-Status $dynamo_overload_status;
    proxy_intercept_errors on;
    recursive_error_pages on;
%(tls)s
    proxy_next_upstream error timeout http_503 non_idempotent;
    proxy_next_upstream_tries %(tries)s;
    proxy_connect_timeout %(handshake_s)s;
    proxy_send_timeout %(response_s)s;  # both just above limits.request_timeout
    proxy_read_timeout %(response_s)s;

    # Stream responses unchanged. The buffer has to hold their headers.
    gzip off;  # it would weaken the ETag and remove Content-Length
    proxy_cache off;  # it would turn HEAD into GET, which breaks signatures
    proxy_redirect off;
    proxy_pass_header Server;
    proxy_pass_header X-Accel-Expires;  # it keeps private files out of a cache in front
    proxy_buffering off;
    proxy_buffer_size 64k;
    proxy_buffers 4 64k;
    send_timeout %(reader_s)s;  # socket buffers hide the progress of a slow client

    # A location with this mirror reads the whole body first, even if uploads are streamed.
    location = keep-body {
        return 204;
    }

    # The short timeout detects a frozen node. A node with a backlog does not start the request, but
    # returns 425 within %(short_queue_s)s.
    location @fast {
        set $dynamo_backlog return;
        mirror keep-body;
        proxy_pass %(url)s;
        proxy_next_upstream_timeout %(two_responses_s)s;
        error_page 425 504 = @backlog;
        error_page 429 = @overloaded;
        error_page 502 = %(on_failure)s;
    }

    location @upload {
        set $dynamo_backlog upload;
        client_body_in_file_only clean;
        proxy_pass %(url)s;
        proxy_next_upstream_timeout %(two_responses_s)s;
        error_page 425 504 = $dynamo_after_timeout;
        error_page 429 = @overloaded;
        error_page 502 = %(on_failure)s;
    }

    # nginx's own errors hold no secret, so any web page may read them.
    location @timed_out {
        add_header Access-Control-Allow-Origin $http_origin always;
        return 504;
    }

    location @failed {
        add_header Access-Control-Allow-Origin $http_origin always;
        return 502;
    }

    location @backlog {
        set $dynamo_backlog resent;
        proxy_pass %(url)s;
        proxy_send_timeout %(backlog_s)s;
        proxy_read_timeout %(backlog_s)s;
        error_page 429 = @overloaded;
        error_page 502 = %(on_failure)s;
    }

    location @slow {
        set $dynamo_backlog "";
        proxy_pass %(url)s;
        proxy_send_timeout %(backlog_s)s;
        proxy_read_timeout %(backlog_s)s;
        error_page 429 = @overloaded;
        error_page 502 = %(on_failure)s;
    }"""

_REFUSAL_HEADERS = """\
        types {}
        default_type "";
        add_header Content-Type $upstream_http_content_type always;
        add_header Retry-After 1 always;
        add_header X-Dynamo-Outcome $upstream_http_x_dynamo_outcome always;
        add_header Access-Control-Allow-Origin $upstream_http_access_control_allow_origin always;
        add_header Access-Control-Allow-Credentials \
$upstream_http_access_control_allow_credentials always;
        add_header Access-Control-Expose-Headers \
$upstream_http_access_control_expose_headers always;"""

_REST = """
# The REST port.

%(upstream)s

# Unlike $uri, this path is not normalized. File names may contain "../".
map $request_uri $dynamo_path {
    "~^([^?]*)" $1;
}

# Without keepalives, a node that copies a large file is as silent as a frozen one.
map $arg_keepalive $dynamo_by_keepalive {
    true    $dynamo_by_size;
    default @once;
}

map "$request_method $dynamo_path" $dynamo_location {
%(rules)s
    default @once;
}

# An administrative change moves on to another node only if none of it was sent.
map $upstream_bytes_sent $dynamo_after_failure {
    volatile;
    "~^0( : 0){0,4}$" @once;
    default           @failed;
}

server {
    # Before you listen on a public address, set `access: keys` on the nodes, and enable TLS.
    listen 127.0.0.1:8080 backlog=4096;
    # listen 443 ssl backlog=4096;
%(server)s

    location @once {
        set $dynamo_backlog "";
        set $dynamo_overload_status "";
        mirror keep-body;
        proxy_pass %(url)s;
        proxy_read_timeout %(admin_s)s;
        proxy_next_upstream off;
        proxy_intercept_errors off;
        error_page 502 504 = $dynamo_after_failure;
    }

    location @overloaded {
%(refusal)s
        if ($upstream_http_content_type ~ problem) {
            return 503 '{"type":"urn:dynamo:problem:overloaded","title":"Service Unavailable",\
"status":503,"detail":"%(overloaded)s","code":"overloaded"}';
        }
        return 503 '{"status":"Failure","error":"overloaded","detail":"%(overloaded)s"}';
    }

    location / {
        set $dynamo_overload_status 429;
        try_files "" $dynamo_location;
    }
}
"""

_S3 = """
# The S3 port.

%(upstream)s

# Copies, bulk deletes and multipart completions may take long.
map "$request_method $http_x_amz_copy_source?$args" $dynamo_s3_location {
    "~*^PUT ([^?]|.*x-amz-copy-source)" @slow;
    "~^POST .*[?&](delete|uploadId)"    @slow;
    default                             $dynamo_by_size;
}

# If a node has answered 503, and the last one tried is down, clients still get S3's error.
map $upstream_status $dynamo_s3_after_failure {
    volatile;
    "~503"  @unavailable;
    default @failed;
}

server {
    # On a port that this server shares with another, only one of them may set `backlog`.
    listen 127.0.0.1:9080 backlog=4096;
    # listen 9443 ssl backlog=4096;
%(server)s

    location @overloaded {
%(refusal)s
        return 503 '<Error><Code>SlowDown</Code><Message>%(overloaded)s</Message></Error>';
    }

    location @unavailable {
        types {}
        default_type application/xml;
        add_header Retry-After 1 always;
        add_header Access-Control-Allow-Origin $http_origin always;
        return 503 '<Error><Code>SlowDown</Code><Message>Too few nodes are available. \
Try again in a moment.</Message></Error>';
    }

    location / {
        set $dynamo_overload_status 429;
        try_files "" $dynamo_s3_location;
    }
}
"""
