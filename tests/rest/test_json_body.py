"""Bodies in JSON as people type and save them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.s3 import API_PORT, S3Cluster


def ask(s3: S3Cluster, method: str, path: str, body: bytes = b"") -> Any:
    headers = {"Content-Type": "application/json"}
    return json.loads(s3.ask(method, f"/v1/{path}", body, headers, port=API_PORT).body)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_body_may_have_a_byte_order_mark(encoding: str) -> None:
    body = '{"conflicts": "latest"}\r\n'.encode(encoding)
    assert ask(S3Cluster(1), "PUT", "buckets/b", body)["conflicts"] == "latest"


def test_each_quantity_may_be_in_quotes_and_have_a_unit() -> None:
    s3 = S3Cluster(1)
    made = ask(s3, "PUT", "buckets/b", b'{"n": "1", "max_bytes": "1.5 GiB"}')
    assert (made["n"], made["max_bytes"]) == (1, 3 << 29)
    ask(s3, "PUT", "buckets/b/settings", b'{"expiry": [{"days": "2w"}], "encryption": "no"}')
    assert ask(s3, "GET", "buckets/b/settings")["expiry"] == [{"days": 14, "prefix": ""}]
    for seconds, is_refused in (("7d", False), ("8d", True)):
        body = json.dumps({"bucket": "b", "key": "k", "seconds": seconds}).encode()
        assert ("at most 7 days" in ask(s3, "POST", "links", body).get("detail", "")) == is_refused


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (b'{"max_bytes": 10GB}', "has a number with a unit in line 1"),
        (b'{"max_bytes": 1,000}', "has a comma in a number"),
        (b'{"n": 03}', "begins with 0"),
        (b'{"public": "${OPEN}"}', 'public: "${OPEN}" has an unexpanded variable'),
        (b"```json\n{}\n```", "code fences"),
    ],
)
def test_a_rejection_names_the_cause(body: bytes, why: str) -> None:
    assert why in ask(S3Cluster(1), "PUT", "buckets/b", body)["detail"]


def test_ambiguous_quantity_is_rejected_with_both_meanings() -> None:
    told = ask(S3Cluster(1), "PUT", "buckets/b", b'{"max_bytes": "1,500 GB"}')
    assert told["detail"] == 'max_bytes: "1,500 GB" is ambiguous; write 1500 GB or 1.5 GB.'
