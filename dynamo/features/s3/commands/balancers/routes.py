"""Patterns for "METHOD PATH" that tell a balancer how to treat a request to the REST port.

A request that matches none is an administrative change, and is sent at most once. So a new route is
safe by default.
"""

from __future__ import annotations

REPEATABLE_ROUTES = (
    "^(GET|HEAD|OPTIONS) ",
    "^POST /(create|read|update|delete|status)(/|$)",
    "^POST /v1/(links|buckets/[^/]+/zip)/?$",
    "^(PUT|DELETE) /v1/buckets/[^/]+(/?$|/(objects|tags|settings|code|keys)(/|$))",
)
"""Requests that only read, or whose repetition the nodes recognize."""

SLOW_ROUTES = (
    "^GET /v1/(audit|backup|events|redundancy|ring/plan|trace)",
    "^(GET|POST) /v1/buckets/[^/]+/(changes|zip)/?$",
)
"""Repeatable requests during which a healthy node may be silent beyond `limits.request_timeout`."""
