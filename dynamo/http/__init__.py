"""A plain HTTP/1.1 server below Klein. It knows no record and no bucket.

A request passes through these, which `site` builds for a `port`:

    optional_tls    tells TLS from plain HTTP, with the `certificates` of the node
    tls             decrypts and encrypts, also for connections to peers
    channel         reads the connection: `request_head`, `body_framing`, `request_body`
    router          asks the `browser_guard` and the `gate`, and runs the handler in Klein
    request         the handler's view of the request, and its ways to answer (`response_channel`,
                    `chunked_response`)
    error_handlers  turn an exception into an answer, in a format of `errors`

An API declares its `routes`, each with a `route_description`. `connections`, `fair_queue` and
`spool` keep one client from using up what all share.
"""
