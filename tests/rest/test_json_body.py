"""A malformed JSON body is refused cheaply, with a message that names its mistake."""

import cProfile
import json
from typing import Annotated

import msgspec
import pytest

from dynamo.errors import BadRequest
from dynamo.rest.json_body import decode_body
from tests.support.keyed_store import ROOT, Store


class Part(msgspec.Struct, forbid_unknown_fields=True):
    number: int
    etag: str
    size: int = 0


class Body(msgspec.Struct, forbid_unknown_fields=True):
    parts: list[Part] = []
    names: Annotated[list[str], msgspec.Meta(min_length=1, max_length=2)] | None = None
    tags: dict[str, str] = {}
    token: Annotated[str, msgspec.Meta(min_length=20)] = ""


def refuse(body: bytes) -> str:
    with pytest.raises(BadRequest) as refusal:
        decode_body(body, Body)
    return str(refusal.value)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"parts": ["e"]}', 'parts[0] cannot be "e". Give an object with number and etag.'),
        (b'{"names": ["a", 1]}', "names[1] cannot be 1. Give a string in double quotes."),
        (b'{"names": []}', "names has too few entries. Give at least 1."),
        (b'{"names": ["a", "b", "c"]}', "names has too many entries. Give at most 2."),
        (b'{"tags": {"a": 1}}', 'tags["a"] cannot be 1. Give a string in double quotes.'),
    ],
)
def test_the_wrong_entry_is_named(body, message):
    assert refuse(body) == message


LARGE_BODIES = {
    "empty objects": lambda: {"parts": [{}] * 690_000},
    "numbers": lambda: {"parts": [0] * 300_000},
    "quantities": lambda: {"parts": [{"number": f"{n}.0"} for n in range(20_000)]},
    "long name": lambda: {"a" * 1_000_000: 1},
    "open variables": lambda: {"parts": "${a" * 600_000},
}


@pytest.mark.parametrize("kind", LARGE_BODIES)
def test_a_large_malformed_body_takes_few_steps(kind):
    body = json.dumps(LARGE_BODIES[kind]()).encode()
    with cProfile.Profile() as profile:
        assert len(refuse(body)) < 300
    assert sum(entry.callcount for entry in profile.getstats()) < 300_000


def test_the_longest_part_list_may_have_quoted_numbers():
    parts = [{"number": str(n), "etag": "0" * 32, "size": "5242880"} for n in range(1, 10_001)]
    body = decode_body(json.dumps({"parts": parts}).encode(), Body)
    assert body.parts[-1] == Part(10_000, "0" * 32, 5 << 20)


def test_three_decimals_are_accepted_with_a_warning():
    response = Store().call(ROOT, "PATCH /v1/buckets/box", {"max_bytes": "10.000 GB"})
    assert json.loads(response.body)["max_bytes"] == 10**10
    assert "write 10000 GB or 10 GB" in response.headers["x-dynamo-warning"]


def test_a_selection_of_stray_percent_signs_is_refused_undecoded():
    response = Store().call(ROOT, "POST /v1/buckets/box/zip", b"names=" + b"%" * 20_000)
    assert (response.status, b"%25" in response.body) == (400, True)


def test_a_refused_secret_is_not_repeated():
    assert "hidden" not in refuse(b'{"token": "hidden"}')
