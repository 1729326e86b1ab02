"""Webhooks that an operator adds while the nodes run."""

import json
from typing import Any

import pytest

from tests.support.cluster import API_PORT
from tests.support.receiver import IP, URL, Receiver, notification, rule
from tests.support.s3 import BUCKET, S3Cluster

RULES = f"/v1/buckets/{BUCKET}/webhooks"
PUT = "ObjectCreated:Put"


class Store(S3Cluster):
    def __init__(self, size: int, **settings: Any) -> None:
        super().__init__(size, **settings)
        self.receiver = Receiver(self.cluster.network)
        self.make_bucket()

    def api(self, method: str, path: str, body: Any = None) -> Any:
        data = b"" if body is None else json.dumps(body).encode()
        return json.loads(self.ask(method, path, data, port=API_PORT).body or "null")

    def heard(self, seconds: float = 2.0) -> list[tuple[str, str]]:
        self.cluster.pass_time(seconds)
        events, self.receiver.accepted = self.receiver.events, []
        return sorted(events)


def test_a_webhook_for_one_bucket_is_added_and_removed_without_a_restart() -> None:
    store = Store(2)
    name = store.api("POST", "/v1/webhooks", {"url": URL, "token": "t0ken", "only_for": BUCKET})[
        "name"
    ]
    store.put("a+b/before")
    for events in (None, ["created"]):
        told = store.api("POST", RULES, {"webhook": name, "prefix": "a+b/", "events": events})
    assert [(each["prefix"], each["events"]) for each in told["rules"]] == [
        ("a+b/", ["s3:ObjectCreated:*"])
    ]
    for key in ("a+b/1", "a b/2"):
        store.put(key)
    assert store.heard() == [(PUT, "a+b/1")]
    assert store.receiver.posted[0].headers[b"authorization"] == b"Bearer t0ken"
    stored = repr(store.cluster.nodes["n2"].buckets.states) + repr(store.api("GET", "/v1/webhooks"))
    assert ("hidden" in stored, "t0ken" in stored) == (False, False)

    store.make_bucket("other")
    assert (
        store.api("POST", "/v1/buckets/other/webhooks", {"webhook": name})["code"] == "bad_webhook"
    )
    assert store.ask("PUT", "/other?notification", notification(rule(name))).status == 400

    store.api("DELETE", f"{RULES}/{name}")
    store.put("a+b/3")
    assert (store.heard(), store.api("GET", "/v1/webhooks")) == ([], {"webhooks": []})


@pytest.mark.long
def test_events_that_wait_go_to_the_corrected_url() -> None:
    store = Store(1)
    store.api("PUT", "/v1/webhooks/hook", {"url": f"http://{IP}:1/", "token": "t0ken"})
    assert store.ask("PUT", f"/{BUCKET}?notification", notification(rule())).status == 200
    store.put("waits")
    assert store.heard() == []
    assert "Give the token again" in store.api("PUT", "/v1/webhooks/hook", {"url": URL})["detail"]
    store.api("DELETE", "/v1/webhooks/hook")
    assert store.api("GET", "/v1/deliveries")["deliveries"][0]["state"] == "unserved"
    store.api("PUT", "/v1/webhooks/hook", {"url": f"http://{IP}:2/"})
    assert store.heard() == []
    store.api("PUT", "/v1/webhooks/hook", {"url": URL})
    assert store.heard() == [(PUT, "waits")]


@pytest.fixture(scope="module")
def configured() -> Store:
    return Store(1, events={"webhooks": {"fixed": {"url": URL}}})


@pytest.mark.parametrize(
    ("name", "wanted", "says"),
    [
        ("fixed", {}, "Change it there"),
        ("a%20b", {}, "name can have up to 64"),
        ("new", {"url": f"ftp://{IP}/"}, "The URL"),
        ("new", {"token": "two\r\nlines"}, "only printable ASCII"),
        ("new", {"ca": "no certificate"}, "ca "),
        ("new", {"only_for": "nix"}, "no bucket"),
        ("new", {"timeout": 0}, "timeout"),
    ],
)
def test_a_webhook_that_cannot_work_is_rejected(
    configured: Store, name: str, wanted: Any, says: str
) -> None:
    assert says in configured.api("PUT", f"/v1/webhooks/{name}", {"url": URL, **wanted})["detail"]
