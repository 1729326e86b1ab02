"""The HTTP/1.1 server underneath Klein. It knows nothing about records or buckets.

`site` assembles this request pipeline for each `port`:

    optional_tls    detects TLS or plaintext, and presents the node's `certificates`
    tls             TLS transport, also used for outgoing peer connections
    channel         parses the connection: `request_head`, `body_framing`, `request_body`
    channel_state   what a connection waits for, and for how long
    client_progress tells a slow client from a stalled one
    router          applies `browser_guard`, `cors` and the authorization `gate`, then calls Klein
    admission_queue delays client requests on a busy node, and refuses them during `overload`
    admission_limit how many of the queued requests may run at once
    turns           the order of access keys in that queue, and of downloads in `send_turns`
    request         request and response API (`response_channel`, `chunked_response`)
    forwarded       identifies the client and the public origin behind a proxy
    shared_caches   the headers that keep a private file out of a proxy's cache
    error_handlers  convert exceptions to the response formats in `errors`, or a `link_page`

Each API declares `routes` with a `route_description`. `connections`, `fair_queue`, `spool` and
`read_reservation` prevent one client from exhausting shared resources. `ignored_options` counts and
logs the parts of requests that have no effect. `keepalive_responses` keeps a connection busy during
slow operations.
"""
