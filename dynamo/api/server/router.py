"""Decides whether a request is served, finds its handler, and runs it.

A key may contain any character, also slashes and `..`. Paths are therefore matched exactly as the
client sent them: percent-encoded, without merging slashes, and without redirects. A handler gets
the encoded parts and decodes them once (`dynamo.core.versions.names.decode_path`).

Werkzeug's matcher walks through a path segment by segment. For the path of an object, that takes as
long as all other parsing of the request. So `FastRoutes` looks up two kinds of rules first:

- a rule without variables, by the path itself;
- a rule that ends in `<rest:…>`, by one regular expression, if Werkzeug would never prefer another
  rule for the same path.

If neither matches, Werkzeug's matcher decides. It also finds the right error.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import lru_cache, partial
from typing import Any

from klein import Klein
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from werkzeug import exceptions
from werkzeug.routing import BaseConverter, Map, MapAdapter, Rule

from dynamo.api.server.errors import MethodNotAllowed, NoSuchRoute, NotForS3
from dynamo.api.server.request import Request
from dynamo.api.server.request_head import SAFE_METHODS
from dynamo.coordinator.requests import require_client
from dynamo.errors import Overloaded
from dynamo.long_turns import running

AccessCheck = Callable[[Request, str, Mapping[str, str]], Awaitable[None] | None]
"""Raises `AccessDenied` unless the client of a request may use this route with these variables.

If the result is not None, the check is complete only when it has been awaited."""

OLD_S = 2.0
"""Age in seconds from which a request is old for any route. The routes that store files are more
careful. But some clients close their sending side at once, and a busy node needs a moment."""

PEER_ROUTES = "/peer/"
"""The beginning of the routes that only other nodes use."""

ALWAYS = frozenset(
    (b"/healthz", b"/readyz", b"/metrics", b"/v1/problems", b"/peer/hello", b"/peer/state")
)
"""Paths that are served even if the node is out of memory or connections. Operators and other nodes
need them to see how the node is."""

_VARIABLE = re.compile(r"<(?:(?P<kind>rest):)?(?P<name>[A-Za-z_][A-Za-z0-9_]*)>")

Found = tuple[Rule, Mapping[str, Any]]
"""A rule, and the values of its variables by name."""


class Router:
    """The way from a request to its handler in one of several Klein apps.

    It replaces `klein.resource.KleinResource`, which is slow and fragile. That class builds a map
    adapter and five Deferreds for each request, and fails if the Host header is unusual.
    """

    def __init__(self, apps: tuple[Klein, ...], check_access: AccessCheck | None = None) -> None:
        self._check_access = check_access
        self._apps = apps
        self._adapter, self._fast = _join_routes(tuple([app.url_map for app in apps]))

    def serve(self, request: Request) -> None:
        """Check a request, run its handler, and have the request send the result.

        The connection calls this when the handler can begin. A small body is complete by then, and
        a large one is still arriving.
        """
        site = request.site
        request.begun = site.reactor.seconds()
        if (request.channel.guest or site.budget.is_full) and request.path not in ALWAYS:
            _turn_away(request)
            return
        try:
            site.guard(request.head)
            # `request_head` has escaped all bytes that are not ASCII.
            method, path = request.method.decode("ascii"), request.path.decode("ascii")
            rule, arguments = self._fast.find(method, path) or self._match(request, method, path)
            request.route = route = rule.rule
            running(route)
            if request.method not in SAFE_METHODS and not route.startswith(PEER_ROUTES):
                # This process may have been stopped with the request in its socket. The client may
                # have made newer changes through another node since. A peer only sends requests
                # that do no harm when they are late.
                require_client(partial(request.has_client_left, OLD_S))
            checked = self._check_access(request, route, arguments) if self._check_access else None
            result: Any
            if checked is None:
                index, endpoint = rule.endpoint
                result = self._apps[index].execute_endpoint(endpoint, request, **arguments)
            else:
                result = Deferred.fromCoroutine(self._run_after(checked, request, rule, arguments))
        except Exception:
            result = Failure()
        if isinstance(result, Deferred):
            request.running = result
            result.addBoth(request.answer_result)
        else:
            request.answer_result(result)

    async def _run_after(
        self, checked: Awaitable[None], request: Request, rule: Rule, arguments: Any
    ) -> Any:
        """Run the handler when the client's rights have been checked."""
        await checked
        index, endpoint = rule.endpoint
        result = self._apps[index].execute_endpoint(endpoint, request, **arguments)
        return await result if isinstance(result, Deferred) else result

    def _match(self, request: Request, method: str, path: str) -> Found:
        """Ask Werkzeug for the rule. Raise `NoSuchRoute` or `MethodNotAllowed` if there is none."""
        try:
            if path.startswith("//"):
                # Werkzeug would drop the slash. A proxy that forbids a path would let this through.
                raise exceptions.NotFound
            return self._adapter.match(path, method, return_rule=True)
        except exceptions.MethodNotAllowed as wrong:
            allowed = tuple(sorted(wrong.valid_methods or ()))
            raise MethodNotAllowed(method, allowed) from None
        except exceptions.HTTPException:
            if request.is_signed_for_s3:
                raise NotForS3 from None
            raise NoSuchRoute("Nothing is served under this path.") from None


def _turn_away(request: Request) -> None:
    """Answer that the port is out of connections or memory."""
    if request.channel.guest:
        request.answer_error(Overloaded("table of connections"))
    else:
        request.site.budget.refused += 1
        request.answer_error(Overloaded("memory"))


class Rest(BaseConverter):
    """The variable `<rest:name>` in a route: the rest of the path, slashes included, or nothing."""

    regex = "(?s:.*)"
    weight = 300
    part_isolating = False


class MatchedRule(Rule):
    """A rule that only matches paths.

    Werkzeug also compiles two functions for each rule that build a path from variables. No node
    needs them, and they took a tenth of the time in which a node starts.
    """

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        return _refuse_to_build


def _refuse_to_build(rule: Rule, **variables: Any) -> tuple[str, str]:
    raise NotImplementedError(f"{rule.rule} only matches paths")


@lru_cache(maxsize=16)
def _join_routes(maps: tuple[Map, ...]) -> tuple[MapAdapter, FastRoutes]:
    """Return the routes of several apps in one map, for Werkzeug's matcher and for the fast search.

    An endpoint in the map is the place of its app in `maps`, and the endpoint in that app. Werkzeug
    needs milliseconds for each route. So the nodes of a simulated cluster share one map.
    """
    joined = Map(
        strict_slashes=False,
        merge_slashes=False,
        redirect_defaults=False,
        converters={"rest": Rest},
    )
    for index, routes in enumerate(maps):
        for rule in routes.iter_rules():
            copy = MatchedRule(rule.rule, **rule.get_empty_kwargs())
            copy.strict_slashes = copy.merge_slashes = False
            copy.endpoint = (index, rule.endpoint)
            joined.add(copy)
    joined.update()
    return joined.bind("node", ""), FastRoutes(joined.iter_rules())


class FastRoutes:
    """The fast routes among all rules of a map."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        everything = list(rules)
        self._table: dict[str, list[tuple[re.Pattern[str], Rule]]] = {}
        self._plain: dict[tuple[str, str], Rule] = {}
        for rule in everything:
            if _is_plain(rule) and "<" not in rule.rule and not rule.rule.endswith("/"):
                for method in rule.methods or ():
                    self._plain.setdefault((method, rule.rule), rule)
                continue
            pattern = _pattern(rule)
            if pattern is None or any(_may_beat(other.rule, rule.rule) for other in everything):
                continue
            for method in rule.methods or ():
                self._table.setdefault(method, []).append((pattern, rule))

    def find(self, method: str, path: str) -> Found | None:
        """Return a path's rule and variables, or None if Werkzeug's matcher must decide."""
        plain = self._plain.get((method, path))
        if plain is not None:
            return plain, {}
        for pattern, rule in self._table.get(method, ()):
            found = pattern.fullmatch(path)
            if found is not None:
                return rule, found.groupdict()
        return None


def _pattern(rule: Rule) -> re.Pattern[str] | None:
    """Return a rule that ends in `<rest:…>` as a regular expression, or None for other rules."""
    parts = rule.rule.split("/")
    last = _VARIABLE.fullmatch(parts[-1])
    if last is None or last["kind"] != "rest" or not _is_plain(rule):
        return None
    text = []
    for part in parts[:-1]:
        variable = _VARIABLE.fullmatch(part)
        if variable is not None and variable["kind"] is None:
            text.append(f"(?P<{variable['name']}>[^/]+)")
        elif "<" in part:
            return None
        else:
            text.append(re.escape(part))
    return re.compile("/".join(text) + f"/(?P<{last['name']}>.*)", re.DOTALL)


def _is_plain(rule: Rule) -> bool:
    """Return True if a rule only leads to its endpoint, without redirects or defaults."""
    return not (rule.defaults or rule.redirect_to or rule.alias or rule.build_only)


def _may_beat(other: str, rule: str) -> bool:
    """Return True if there may be a path that matches both rules and for which Werkzeug prefers
    `other`.

    Werkzeug prefers fixed text to a variable at the first segment in which the rules differ.
    """
    ours, theirs = rule.split("/"), other.split("/")
    if [_shape(part) for part in ours] == [_shape(part) for part in theirs]:
        return False
    for mine, its in zip(ours, theirs, strict=False):
        if _shape(mine) != _shape(its):
            return "<" in mine
    return len(theirs) >= len(ours)


def _shape(part: str) -> str:
    """Return a segment of a rule without the names of its variables, for comparison."""
    return _VARIABLE.sub(lambda found: f"<{found['kind'] or ''}>", part)
