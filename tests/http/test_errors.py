"""An error of a handler reaches the client with its status and code, in the format of its API."""

import pytest

from dynamo.errors import (
    Corrupt,
    DynamoError,
    MissingChunks,
    NotReady,
    Overloaded,
    PeerProtocolError,
    PeerUnreachable,
    QuorumNotMet,
    StorageFull,
)
from dynamo.http.errors import error_status
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, site
from tests.support.http import Client, Clock, Errors, Response, failure, logged_errors, problem

__all__ = ["logged_errors"]

APP = ApiRoutes()
RAISED: list[Exception] = []
FORMATS = {"/v1/buckets": problem, "/create/bucket/": failure}


@APP.route("/<rest:path>")
async def fail(request: Request, path: str) -> None:
    raise RAISED.pop()


def answer_to(error: Exception, path: str) -> Response:
    RAISED.append(error)
    return Client(site(APP, reactor=Clock(), wall_clock=float, body_limit=0)).ask("GET", path)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (QuorumNotMet("read", 1, 2), (503, "quorum_not_met")),
        (Overloaded("queue"), (503, "overloaded")),
        (NotReady("joining"), (503, "not_ready")),
        (StorageFull(), (507, "storage_full")),
        (PeerUnreachable("n2", "refused"), (503, "peer_unreachable")),
        (PeerProtocolError("n2", "sent noise"), (503, "peer_broke_protocol")),
        (MissingChunks((b"d",)), (500, "missing_chunks")),
        (Corrupt("bad digest"), (500, "corrupt")),
    ],
)
@pytest.mark.parametrize("path", FORMATS)
def test_each_failure_of_the_cluster_has_its_status_and_code(
    path: str, error: DynamoError, expected: tuple[int, str]
) -> None:
    response = answer_to(error, path)
    assert FORMATS[path](response) == expected
    assert response.json()["detail"] == f"{error} {error.advice}".rstrip()
    assert response.headers.get("retry-after") == ("1" if response.status == 503 else None)


@pytest.mark.parametrize("path", FORMATS)
def test_an_unexpected_error_is_logged_and_hidden_from_the_client(
    path: str, logged_errors: Errors
) -> None:
    response = answer_to(KeyError("secret"), path)
    assert FORMATS[path](response) == (500, "internal")
    assert b"secret" not in response.body
    assert len(logged_errors) == 1
    logged_errors.clear()


def test_every_error_has_a_status() -> None:
    """Errors that end the start of a node never reach a client."""
    at_start = ("bad_configuration", "bad_certificate", "out_of_ring")
    pending: list[type[DynamoError]] = [DynamoError]
    while pending:
        kind = pending.pop()
        pending += kind.__subclasses__()
        if kind is not DynamoError and kind.code not in at_start:
            assert kind.http_status is not None, kind
    assert error_status(RuntimeError()) is None
