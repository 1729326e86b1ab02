"""A short run of `make fuzz`, and recorded requests of real clients."""

from random import Random

import pytest

from tests.fuzz.targets import CORPUS, TARGETS, make_input
from tests.support.http import logged_errors
from tests.support.rest import RestCluster

__all__ = ["logged_errors"]

INPUTS = 400


@pytest.mark.parametrize("name", sorted(TARGETS))
@pytest.mark.long
def test_random_input_does_no_harm(name: str) -> None:
    target = TARGETS[name]()
    for number in range(1, INPUTS + 1):
        rng = Random(f"{name} {number}")
        data = make_input(rng, target.inputs)
        try:
            target.feed(rng, data)
        except Exception as error:
            error.add_note(f"python -m tests.fuzz --only {name} --start {number} --seconds 0")
            raise


@pytest.mark.parametrize("path", sorted(CORPUS.glob("*.http")), ids=lambda path: path.stem)
def test_requests_of_real_clients_are_answered(path: object) -> None:
    cluster = RestCluster()
    cluster.add_bucket("photos")
    store = cluster.connect()
    for name in ("a.txt", "a%20b.txt"):
        assert store.ask("PUT", f"/v1/buckets/photos/objects/{name}", b"hello world").status == 200
    client = cluster.connect()
    data = (CORPUS / str(path)).read_bytes()
    client.expects(data)
    client.send(data)
    [answer] = client.responses()
    assert answer.status in (200, 201, 204, 206, 304, 409), answer.body
