"""Werkzeug finds each route in Klein's URL maps, and errors go to Klein's error handlers."""

import pytest
from twisted.internet.task import Clock

from dynamo.errors import NoSuchBucket, Overloaded
from dynamo.http.errors import json_response
from dynamo.http.site import ApiRoutes, site
from tests.support.http import Client

ERRORS = {"key": KeyError("k"), "index": IndexError("i"), "busy": Overloaded("disk")}


class Files:
    app = ApiRoutes()
    name = "files"

    @app.route("/file/<bucket>/<rest:key>", methods=["GET"])
    def file(self, request, bucket, key):
        return json_response([bucket, key])

    @app.route("/v1/raise/<kind>")
    async def fail(self, request, kind):
        raise ERRORS[kind]

    @app.handle_errors(KeyError, ValueError)
    async def own_answer(self, request, failure):
        request.setResponseCode(418)
        return self.name

    @app.handle_errors(IndexError)
    def other_error(self, request, failure):
        raise NoSuchBucket("b")


class Plans:
    app = ApiRoutes()

    @app.route("/file/plan/<rest:key>", methods=["GET"])
    def plan(self, request, key):
        return json_response(["the plan", key])

    @app.route("/plans", methods=["GET"])
    def plans(self, request):
        return json_response("listed")

    @app.route("/plans", methods=["POST"])
    def add_plan(self, request):
        return json_response("added")

    @app.route("/own")
    def fail(self, request):
        raise KeyError("k")

    @app.handle_errors
    def any_error(self, request, failure):
        return json_response(failure.type.__name__, 409)


@pytest.fixture
def client() -> Client:
    apps = Files().app, Plans().app
    return Client(site(*apps, reactor=Clock(), wall_clock=lambda: 0.0, body_limit=100))


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/file/b/k", ["b", "k"]),
        ("/file/b/", ["b", ""]),
        ("/file/b/a//../b%2F/", ["b", "a//../b%2F/"]),
        ("/file/plan/k", ["the plan", "k"]),
    ],
)
def test_a_path_is_matched_as_it_was_sent(client: Client, path: str, found: list[str]) -> None:
    assert client.ask("GET", path).json() == found


@pytest.mark.parametrize("path", ["//file/b/k", "/other", "/file"])
def test_no_error_handler_of_an_app_sees_a_path_without_a_route(client: Client, path: str) -> None:
    response = client.ask("GET", path)
    assert (response.status, response.json()["error"]) == (404, "no_such_route")


def test_wrong_method_response_lists_allowed_methods(client: Client) -> None:
    response = client.ask("DELETE", "/file/b/k")
    assert (response.status, response.headers["allow"]) == (405, "GET, HEAD")


def test_a_path_that_was_seen_before_still_has_a_route_for_each_method(client: Client) -> None:
    for _ in range(2):
        assert client.ask("GET", "/plans").json() == "listed"
        assert client.ask("POST", "/plans").json() == "added"
        assert client.ask("DELETE", "/plans").status == 405


def test_an_error_goes_to_the_handlers_of_its_own_app_first(client: Client) -> None:
    response = client.ask("GET", "/v1/raise/key")
    assert (response.status, response.body) == (418, b"files")
    response = client.ask("GET", "/own")
    assert (response.status, response.json()) == (409, "KeyError")


@pytest.mark.parametrize(
    ("kind", "status", "code"), [("index", 404, "no_such_bucket"), ("busy", 503, "overloaded")]
)
def test_errors_unhandled_by_the_app_reach_the_shared_handlers(
    client: Client, kind: str, status: int, code: str
) -> None:
    response = client.ask("GET", f"/v1/raise/{kind}")
    assert (response.status, response.json()["code"]) == (status, code)
