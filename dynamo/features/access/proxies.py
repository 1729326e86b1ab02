"""Keeps a proxy from publishing a node with `access: local`.

`dynamo doctor` reports the proxies that a node has met since it started, if it may refuse them.
"""

from collections.abc import Callable, Iterator

import attrs

from dynamo.api.problems import Remedy
from dynamo.errors import AccessDenied
from dynamo.http.browser_guard import Guard
from dynamo.http.forwarded import PROXY_HEADERS
from dynamo.http.request_head import RequestHead
from dynamo.ops.problems.rules.snapshot import Problem

_SET_ACCESS = (
    Remedy(
        "Give each client a key, set `access: keys` on each node, and restart it.",
        "dynamo key make NAME",
    ),
    Remedy("Or set `access: open` if every client of the proxy may read and delete all files."),
)
_LIST_PROXY = Remedy(
    "If that address is the store's own proxy, add it to `http.trusted_proxies` on each node, and "
    "let it set X-Forwarded-For. The policy must then name the clients' addresses. Never list a "
    "client: any client can send the headers of a proxy."
)


@attrs.define(eq=False, repr=False)
class ProxyProblemSource:
    """Implements `ProblemSource`. Its problems are notes, because any client can cause them."""

    node: str

    has_refused_proxy: bool = False
    """True if the node refuses forwarded requests, and has had one or lists a trusted proxy."""

    unlisted_proxy: str = ""
    """The last proxy whose client was refused something that a policy allows the proxy itself."""

    last_forwarder: str = ""
    """The last peer that has forwarded a request without a client's address that is believed."""

    has_address_test: Callable[[], bool] = bool
    """Returns True if a stored policy tests the client's address."""

    def problems(self) -> Iterator[Problem]:
        if self.has_refused_proxy:
            says = f"{self.node} refuses requests through a proxy, because it has `access: local`."
            means = "Clients of the proxy get status 403. They would otherwise need no key."
            yield Problem("proxy_refused", "note", self.node, says, means, _SET_ACCESS)
        if self.unlisted_proxy:
            says = f"{self.node} has refused a request that {self.unlisted_proxy} forwarded."
            means = "A policy tests the client's address or TLS, which that proxy cannot vouch for."
            yield Problem("proxy_unlisted", "note", self.node, says, means, (_LIST_PROXY,))
        elif self.last_forwarder and self.has_address_test():
            says = f"{self.node} gets requests that {self.last_forwarder} has forwarded."
            means = (
                "A policy tests the client's address, which that proxy cannot vouch for. No Allow "
                "and no Deny for a network reaches its clients."
            )
            yield Problem("proxy_unlisted", "note", self.node, says, means, (_LIST_PROXY,))


@attrs.frozen
class OpenNodeGuard:
    """A `Guard` that refuses forwarded requests, except health checks."""

    inner_guard: Guard
    is_health_check: Callable[[RequestHead], bool]
    problems: ProxyProblemSource

    def __call__(self, head: RequestHead) -> None:
        # Before 1.29.7, nginx forwards with HTTP/1.0, and adds no header.
        is_forwarded = head.http10 or not PROXY_HEADERS.isdisjoint(head.fields)
        if is_forwarded and not self.is_health_check(head):
            self.problems.has_refused_proxy = True
            raise AccessDenied(
                "proxy_refused",
                "This request came through a proxy, or with HTTP/1.0, but the node has `access: "
                "local`, and serves only its own machine. "
                "Set `access: keys` in its configuration to require access keys, or `access: open` "
                "to let every client of the proxy read and delete all files. Then restart it.",
            )
        self.inner_guard(head)
