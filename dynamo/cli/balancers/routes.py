"""Patterns for "METHOD PATH" that tell a balancer how to treat a request to the REST port.

A request that matches none is sent at most once. A command cannot import the routes, so
`tests/http/test_route_balancing.py` compares the printed files with what each route declares.
"""

REPEATABLE_ROUTES = (
    "^(GET|HEAD|OPTIONS) ",
    "^POST /(create|read|update|delete|status)(/|$)",
    "^POST /v1/(links|buckets/[^/]+/zip)/?$",
    "^POST /v1/buckets/[^/]+/uploads/",
    "^(PUT|PATCH|DELETE) /v1/buckets/[^/]+(/?$|/(objects|tags|settings|code|keys)(/|$))",
    "^(PUT|DELETE) /v1/buckets/[^/]+/(uploads|parts|versions|retention|legal-hold)/",
)
"""Requests that only read, or whose repetition the nodes recognize."""

SLOW_ROUTES = (
    "^GET /v1/(audit|backup|events|redundancy|ring/plan|trace)",
    "^(GET|POST) /v1/buckets/[^/]+/(audit|changes|zip)/?$",
)
"""Repeatable requests during which a healthy node may be silent beyond `limits.request_timeout`."""

NODE_ROUTES = ("^(GET|POST) /v1/(background|repair|cluster/leave)",)
"""Requests about one node, which the header `Dynamo-Node` may name."""

KEEPALIVE_ROUTES = ("^POST /v1/buckets/[^/]+/(copy|move|parts)/",)
"""Requests that are repeated with `keepalive=true`. Without it, silence is no sign of a failure."""
