"""The printed balancer files treat each route as it declares."""

import re

import pytest

from dynamo.cli.balancers.upstreams import Upstream, Upstreams
from dynamo.cli.commands.connect import BALANCERS
from dynamo.http.route_description import READ_ONLY, describe, description_of
from tests.support.routes import find_apis

RULES = {
    "nginx": {
        "slow": r'"~(.*)" @slow;',
        "repeat": r'"~(.*)" \$dynamo_by_size;',
        "keepalive": r'"~(.*)" \$dynamo_by_keepalive;',
    },
    "haproxy": {
        "slow": r"acl is_slow .* '(.*)'",
        "repeat": r"acl is_repeatable .* '(.*)'",
        "keepalive": r"acl offers_keepalive .* '(.*)'",
    },
}


@pytest.fixture(scope="module")
def routes():
    return {
        f"{method} {rule.rule}": description_of(api.app.endpoints[rule.endpoint])
        for api in find_apis()
        for rule in api.app.url_map.iter_rules()
        for method in rule.methods - {"HEAD"}
    }


@pytest.mark.parametrize("program", BALANCERS)
def test_a_printed_file_treats_each_route_as_declared(routes, program):
    text = BALANCERS[program](Upstreams([Upstream("n1", "127.0.0.1:8001", "")]))
    patterns = {kind: "|".join(re.findall(rule, text)) for kind, rule in RULES[program].items()}
    for route, description in routes.items():
        # Both balancers decide by the size of a repeatable request whether to stream it.
        expected = description.balancing.replace("stream", "repeat")
        for name in ("x", "objects", "copy", "zip"):
            line = re.sub("<.*?>", name, route.replace("<rest:key>", f"a/{name}/b"))
            kinds = (kind for kind, pattern in patterns.items() if re.search(pattern, line))
            assert next(kinds, "once") == expected, f"Change balancers/routes.py for {line}."


def test_a_declaration_agrees_with_the_rest_of_its_route(routes):
    for route, description in routes.items():
        balancing = description.balancing
        assert (balancing == "keepalive") == (
            "keepalive" in getattr(description.query, "__annotations__", ())
        ), route
        only_reads = route.startswith("GET") or description.unaudited == READ_ONLY
        if balancing != "once" and not only_reads and route != "POST /v1/links":
            assert "Idempotency-Key" in description.headers, route
        if route.startswith("PUT") and isinstance(description.body, dict):
            assert balancing == "stream", route


def test_a_route_cannot_omit_its_balancing():
    with pytest.raises(TypeError, match="balancing"):
        describe("Files", responses={})
