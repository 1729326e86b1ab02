"""Tests of webhooks on whole nodes, in virtual time."""

import hmac
import json
from itertools import count
from random import Random

import pytest

from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.webhooks.service import WebhookSender
from dynamo.http import browser_guard
from dynamo.kernel.coordinator.requests import STRICT
from sim.clients.http_client import HttpClient
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.random_seeds import limit_seeds
from tests.support.receiver import URL, Receiver, notification, rule
from tests.support.s3 import BUCKET, S3Cluster

PATH = f"/{BUCKET}?notification"
PUT, DELETE = "ObjectCreated:Put", "ObjectRemoved:Delete"


class Hooked(S3Cluster):
    """A cluster with a bucket, whose nodes allow the webhook `hook`."""

    def __init__(
        self, size: int = 1, keep_s: float = 86400.0, day_s: float = 86400.0, **hook
    ) -> None:
        self.events = {"keep_seconds": keep_s, "webhooks": {"hook": {"url": URL, **hook}}}
        super().__init__(size, events=self.events, lifecycle={"day_seconds": day_s})
        self.receiver = Receiver(self.cluster.network)
        self.make_bucket()

    def notify(self, *rules: str, bucket: str = BUCKET, at: str = "n1") -> None:
        answer = self.ask("PUT", f"/{bucket}?notification", notification(*rules), at=at)
        assert answer.status == 200, answer

    def restart(self, name: str, *seeds: str, **more) -> None:
        self.cluster.start(name, *seeds, **{"events": self.events, **more})
        self.cluster.until(self.cluster.whole, "the node is back")
        self._http = HttpClient(self.reactor)  # Its connections lead to the old process.

    def api(self, path: str, at: str = "n1"):
        return json.loads(self.ask("GET", path, at=at, port=API_PORT).body)

    def status(self, at: str = "n1") -> dict:
        (found,) = self.api("/v1/deliveries", at)["deliveries"]
        return found

    def problems(self, at: str = "n1") -> list[str]:
        codes = (each["code"] for each in self.api("/v1/problems", at)["problems"])
        return [code for code in codes if code.startswith("webhook")]

    def settle(self, seconds: float = 2.0) -> list[tuple[str, str]]:
        """Return the events that are accepted within some seconds, and forget them."""
        self.cluster.pass_time(seconds)
        events, self.receiver.accepted = self.receiver.events, []
        return sorted(events)


def filters(**values: str) -> str:
    rules = (
        f"<FilterRule><Name>{n}</Name><Value>{v}</Value></FilterRule>" for n, v in values.items()
    )
    return f"<Filter><S3Key>{''.join(rules)}</S3Key></Filter>"


def test_a_change_after_the_response_arrives_as_an_event_of_s3() -> None:
    store = Hooked(token="t0ken", secret="s3cret")
    store.put("before")
    store.notify(rule(more="<Id>100%</Id>"))
    etag = store.put("a b/ä+.jpg", b"12345", content_type="image/jpeg", x_amz_meta_by="me")
    store.cluster.pass_time(1)
    (posted,) = store.receiver.posted
    (record,) = posted.records
    about = record["s3"]["object"]
    assert (record["eventName"], record["eventSource"]) == (PUT, "aws:s3")
    assert (record["s3"]["configurationId"], record["s3"]["bucket"]["name"]) == ("100%", BUCKET)
    assert about == {
        "key": "a+b/%C3%A4%2B.jpg",
        "size": 5,
        "eTag": etag.headers["etag"].strip('"'),
        "contentType": "image/jpeg",
        "userMetadata": {"X-Amz-Meta-By": "me"},
        "sequencer": about["sequencer"],
    }
    assert json.loads(posted.body)["Key"] == f"{BUCKET}/a b/ä+.jpg"
    assert (posted.path, posted.headers[b"authorization"]) == (b"/hook?key=hidden", b"Bearer t0ken")
    signature = hmac.digest(b"s3cret", posted.body, "sha256").hex()
    assert posted.headers[b"x-dynamo-signature"].decode() == f"sha256={signature}"
    status = store.status()
    assert (status["state"], status["sent"], status["address"]) == ("current", 1, URL[:20])
    metrics = store.ask("GET", "/metrics", port=API_PORT).body
    assert b'dynamo_delivered_changes_total{kind="webhook",target="hook"} 1' in metrics


@pytest.mark.long
def test_each_change_type_has_an_event_name_that_rules_filter() -> None:
    store = Hooked()
    store.notify(rule())
    store.put("plain")
    store.ask("PUT", f"/{BUCKET}/copy", headers={"x-amz-copy-source": f"{BUCKET}/plain"})
    upload = store.begin("parts")
    upload.complete({1: upload.put(1, b"x")})
    assert store.settle() == [
        ("ObjectCreated:CompleteMultipartUpload", "parts"),
        ("ObjectCreated:Copy", "copy"),
        (PUT, "plain"),
    ]
    store.notify(
        rule(events=[f"s3:{PUT}", "s3:ObjectAccessed:*"], more=filters(Prefix="a/", suffix=".jpg")),
        rule(events=["s3:ObjectRemoved:*"], form="Topic"),
    )
    for key in ("a/1.jpg", "a/2.png", "b/3.jpg"):
        store.put(key)
    store.ask("DELETE", f"/{BUCKET}/copy")
    assert store.settle() == [(PUT, "a/1.jpg"), (DELETE, "copy")]
    on = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    store.ask("PUT", f"/{BUCKET}?versioning", on)
    marker = store.ask("DELETE", f"/{BUCKET}/plain").headers["x-amz-version-id"]
    assert store.settle() == [("ObjectRemoved:DeleteMarkerCreated", "plain")]
    assert store.receiver.posted[-1].records[0]["s3"]["object"]["versionId"] == marker
    shown = store.ask("GET", PATH)
    assert shown.texts("QueueConfiguration/Filter/S3Key/FilterRule/Value") == ["a/", ".jpg"]
    assert shown.text("TopicConfiguration/Topic") == "arn:dynamo:sqs::hook:webhook"
    assert store.ask("PUT", PATH, shown.body).status == 200
    assert store.ask("GET", PATH).body == shown.body


def test_rules_that_would_not_work_are_rejected() -> None:
    store = Hooked()
    for rules in (
        [rule("other")],
        [rule().replace(":webhook", ":amqp")],
        [rule(events=["s3:ObjectCreate:*"])],
        [rule(events=["s3:ObjectAccessed:*"])],
        [rule(events=[])],
        [rule(more=filters(infix="a"))],
        [rule(more="<Id>a</Id>")] * 2,
        [rule()] * 101,
    ):
        assert store.ask("PUT", PATH, notification(*rules)).error == (400, "InvalidArgument")
    assert store.ask("PUT", PATH, notification("<EventBridgeConfiguration/>")).status == 501
    assert store.api("/v1/deliveries") == {"deliveries": []}


def test_progress_is_not_visible_as_a_file_and_costs_nothing_when_idle() -> None:
    store = Hooked()
    store.notify(rule())
    store.put("a")
    store.ask("DELETE", f"/{BUCKET}/a")
    store.settle(3)
    coordinator = store.cluster.nodes["n1"].coordinator
    (worker,) = store.cluster.nodes["n1"].deliveries.workers.values()

    def read_progress():
        return store.cluster.run(coordinator.get(BUCKET, worker.record.key, options=STRICT)).record

    saved = read_progress()
    store.cluster.pass_time(100)
    assert read_progress() == saved
    assert [version.size for version in saved.versions] == [0]
    assert store.ask("GET", f"/{BUCKET}?versions").texts("Version/Key") == []
    assert store.cluster.nodes["n1"].records.totals() == (0, 0)
    assert store.ask("DELETE", f"/{BUCKET}").status == 204
    assert store.api("/v1/deliveries") == {"deliveries": []}


def test_removed_webhook_gets_no_events_and_restarts_when_added_again() -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.answer = lambda posted: 503
    store.put("first")
    store.settle()
    store.notify()
    store.receiver.answer = lambda posted: 200
    store.put("between")
    store.notify(rule())
    store.put("last")
    assert store.settle(10) == [(PUT, "last")]


@pytest.mark.parametrize("status", [None, 302, 500, 503])
@pytest.mark.long
def test_a_receiver_that_fails_is_shown_and_gets_all_later(status: int | None) -> None:
    store = Hooked(records_per_request=5)
    store.notify(rule())
    store.receiver.answer = lambda posted: status
    for number in range(12):
        store.put(f"{number:02}")
    store.cluster.pass_time(40)
    shown = store.status()
    assert (shown["state"], shown["waiting"]) == ("failing", 12)
    assert shown["behind_s"] > 35
    assert "webhook_fails" in store.problems()
    store.cluster.nodes["n1"].kill()
    store.cluster.pass_time(0.1)  # A request in flight would be accepted, and then repeated.
    store.restart("n1")
    store.receiver.answer = lambda posted: 200
    assert store.settle(8) == [(PUT, f"{number:02}") for number in range(12)]
    assert (store.status()["state"], store.problems()) == ("current", [])


@pytest.mark.long
def test_a_file_that_is_always_rejected_is_reported_and_blocks_nothing() -> None:
    store = Hooked()
    store.notify(rule())
    store.receiver.answer = lambda posted: 400 if b"poison" in posted.body else 200
    store.put("poison")
    store.settle(10)
    store.put("good")
    assert store.settle(0.5) == [(PUT, "good")]
    store.settle(10)
    store.restart("n1")
    assert store.settle(10) == []
    assert store.status()["refused_keys"] == ["poison"]
    assert "webhook_refuses" in store.problems()
    store.receiver.answer = lambda posted: 200
    assert store.settle(6) == [(PUT, "poison")]


@pytest.mark.parametrize("port", [API_PORT, S3_PORT, 7000])
@pytest.mark.long
def test_a_webhook_at_a_port_of_a_member_is_not_called(port: int) -> None:
    store = Hooked(2, url=f"http://10.0.0.2:{port}/")
    store.notify(rule())
    for at in ("n1", "n2"):
        store.make_bucket(f"bucket-{at}")
        store.notify(rule(), bucket=f"bucket-{at}")
        store.put("a", bucket=f"bucket-{at}")
    store.put("a")
    store.settle()
    found = store.api("/v1/deliveries")["deliveries"]
    assert len(found) == 3
    assert all("is a port of this cluster" in each["last_error"] for each in found)


@pytest.mark.parametrize(
    ("port", "path"), [(API_PORT, "/v1/background/scrub/pause"), (7000, "/peer/ops")]
)
@pytest.mark.long
def test_a_member_rejects_a_webhook_at_a_port_that_the_sender_does_not_know(
    monkeypatch, port: int, path: str
) -> None:
    """The sender knows no `listen.admin` of others, no second address, and no proxy."""
    monkeypatch.setattr("dynamo.node.features.OwnPorts", lambda config, view: ())
    refusals = []
    refuse = browser_guard.BadRequest
    monkeypatch.setattr(browser_guard, "BadRequest", lambda *w: refusals.append(w[1]) or refuse(*w))
    store = Hooked(2, url=f"http://10.0.0.2:{port}{path}")
    store.notify(rule())
    store.put("a")
    store.settle()
    assert (store.status()["sent"], store.status()["state"]) == (0, "failing")
    assert set(refusals) == {"Webhooks and mirrors may not call this port of a node."}


def test_a_target_that_fails_its_check_is_shown_although_nothing_waits(monkeypatch) -> None:
    async def fail(sender) -> None:
        raise DeliveryFailed("It is gone.")

    store = Hooked()
    with monkeypatch.context() as patch:
        patch.setattr(WebhookSender, "probe_target", fail)
        store.notify(rule())
        store.settle(15)
        assert (store.status()["state"], store.status()["last_error"]) == ("failing", "It is gone.")
    store.settle(10)
    assert store.status()["state"] == "current"


def test_a_webhook_is_not_blamed_if_a_majority_of_nodes_are_down() -> None:
    store = Hooked(3)
    store.notify(rule())
    store.settle()
    sender = store.status()["member"]
    for name in {"n1", "n2", "n3"} - {sender}:
        store.cluster.nodes[name].kill()
    store.settle(20)
    assert store.problems(sender) == ["webhook_waits"]


def test_many_buckets_share_the_requests_that_a_webhook_allows() -> None:
    store = Hooked(requests_at_once=2)
    store.receiver.answer = lambda posted: None
    for number in range(6):
        store.make_bucket(f"bucket-{number}")
        store.notify(rule(), bucket=f"bucket-{number}")
        store.put("a", bucket=f"bucket-{number}")
    store.settle(5)
    assert store.receiver.connections == 2
    store.receiver.answer = lambda posted: 200
    assert store.settle(10) == [(PUT, "a")] * 6


@pytest.mark.long
def test_a_webhook_that_only_one_node_knows_is_served_or_named() -> None:
    store = Hooked(3)
    store.notify(rule())
    first = store.status()["member"]
    second, third = sorted({"n1", "n2", "n3"} - {first})
    for name in (first, second):
        store.restart(name, third, events={})
    store.put("a")
    assert store.settle(8) == [(PUT, "a")]
    assert {store.status(at)["member"] for at in (first, second, third)} == {third}
    store.cluster.nodes[third].kill()
    store.cluster.pass_time(20)
    assert (store.status(first)["state"], store.problems(second)) == (
        "unserved",
        ["webhook_unserved"],
    )


@pytest.mark.parametrize("seed", limit_seeds(range(1, 9), in_ci=3))
@pytest.mark.long
def test_a_failing_receiver_ends_with_the_state_of_the_store_while_senders_die(seed: int) -> None:
    store, rng, tries, files = Hooked(3), Random(seed), count(), {}
    store.receiver.answer = lambda posted: 200 if next(tries) % 3 else 500
    store.notify(rule())

    def write(at: str) -> None:
        for _ in range(25):
            key = f"k{rng.randrange(30)}"
            method = "PUT" if rng.random() < 0.7 else "DELETE"
            answer = store.ask(
                method, f"/{BUCKET}/{key}", rng.randbytes(4) * (method == "PUT"), at=at
            )
            assert answer.status < 300
            files[key] = answer.headers.get("etag", "").strip('"')
            store.cluster.pass_time(rng.random() / 10)

    for wipe in (False, True):
        dead = store.status()["member"]
        other = min({"n1", "n2", "n3"} - {dead})
        write(other)
        store.cluster.nodes[dead].kill()
        write(other)
        store.cluster.until(lambda: store.receiver.files() == there(files), "another sends", 20)
        assert store.status(other)["sent"] > 25
        store.restart(dead, other, wipe=wipe)
        write(other)
        store.cluster.pass_time(5)
    assert store.receiver.files() == there(files)
    assert len(store.receiver.records) < 200


def there(files: dict[str, str]) -> dict[str, str]:
    return {key: etag for key, etag in files.items() if etag}


@pytest.mark.long
def test_bucket_idle_beyond_position_expiry_has_no_gap() -> None:
    store = Hooked(keep_s=40)
    store.notify(rule())
    store.put("old")
    store.settle(100)
    store.restart("n1")
    store.put("new")
    assert (store.settle(), store.status()["gap_ms"]) == ([(PUT, "new")], 0)


@pytest.mark.long
def test_webhook_that_was_down_for_too_long_gets_what_has_changed_and_a_warning() -> None:
    store = Hooked(keep_s=40)
    store.put("before")
    store.cluster.pass_time(1)
    store.notify(rule())
    store.restart("n1", events={"keep_seconds": 40})
    store.put("missed")
    store.put("gone")
    store.ask("DELETE", f"/{BUCKET}/gone")
    store.cluster.pass_time(100)
    store.restart("n1")
    assert store.settle(8) == [(PUT, "missed")]
    assert store.problems() == ["webhook_gap"]
