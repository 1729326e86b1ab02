"""The list of keys says when each was last used, and never more than the records prove."""

import base64
import json
from datetime import datetime
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import StorageFault
from dynamo.features.access.rules.signature_v2 import sign_v2
from dynamo.features.identity.sessions import VerifiedLogin
from dynamo.features.key_usage import recorder
from dynamo.features.key_usage.messages import KeyUseRead
from dynamo.features.key_usage.recorder import SAVE_DELAY_S
from dynamo.features.key_usage.survey import REPLY_TIMEOUT_S
from sim.clients.http_client import HttpClient
from sim.shell import Cluster
from sim.world.schedule import WallClock
from tests.features.backup.conftest import Operator
from tests.support.cluster import API_PORT
from tests.support.cluster_node import Drive
from tests.support.keyed_store import SECRET, request, signed_form
from tests.support.s3 import ADMIN, WITH_KEYS, Answer, S3Cluster, request_of
from tests.support.signing import Signer

REST_OF_HOUR_S = 30


class Store(S3Cluster):
    """A cluster with the unused keys `app` and `idle`, shortly before the end of an hour."""

    def __init__(self, size: int = 1) -> None:
        super().__init__(0)
        self.cluster.wall.jump(3600 - REST_OF_HOUR_S - self.now % 3600)
        self.cluster.form(*(f"n{index + 1}" for index in range(size)), **WITH_KEYS)
        self.hour = self.now // 3600 * 3600
        for name in ("app", "idle"):
            self.make_key(name, id=name, secret=SECRET)

    @property
    def now(self) -> float:
        return self.cluster.wall()

    def set_clocks(self, step_s: float) -> None:
        self.cluster.wall.jump(step_s)
        self.cluster.pass_time(6)

    def end_hour(self) -> None:
        self.cluster.pass_time(max(self.hour + 3601 - self.now, 1))

    def call(self, token: str, line: str, body: Any = b"", at: str = "n1") -> Answer:
        return self.send(request(token, line, body), at=at, port=API_PORT)

    def use(self, at: str = "n1") -> None:
        assert self.call(f"app.{SECRET}", "GET /v1/access", at=at).status == 200

    def list_keys(self) -> Any:
        answer = self.call(ADMIN, "GET /v1/keys")
        assert answer.status == 200, answer
        return json.loads(answer.body)

    def last_use(self, key_id: str = "app") -> tuple[str, float | None, float | None]:
        """Return the status, the hour and the time since which the key is unused."""
        (use,) = (key["last_use"] for key in self.list_keys()["keys"] if key["id"] == key_id)
        hour, unused_since = (
            use[name] and datetime.fromisoformat(use[name]).timestamp()
            for name in ("hour", "unused_since")
        )
        return use["status"], hour, unused_since

    def list_silent(self) -> dict[str, str]:
        return {member["node"]: member["why"] for member in self.list_keys()["silent"]}

    def stop(self, name: str) -> None:
        node = self.cluster.nodes[name]
        self.cluster.wait(node.stopService())
        node.kill()

    def start(self, name: str, **options: Any) -> None:
        self.cluster.start(name, "n1", **WITH_KEYS | options)
        self.cluster.until(self.cluster.whole, f"{name} serves")
        self._http = HttpClient(self.reactor)

    def copy_drive(self, name: str) -> Drive:
        drive = self.cluster.nodes[name].drive
        return Drive({table: rows.copy() for table, rows in drive.tables.items()})

    def assert_gap(self, used_at: float) -> None:
        """Check that nothing is claimed about the time up to `used_at`."""
        status, _, unused_since = self.last_use()
        assert status == "not_since"
        assert unused_since is not None
        assert used_at <= unused_since <= self.now + 60


class SimulatedStore(Cluster):
    def __init__(self) -> None:
        super().__init__(3, **WITH_KEYS, tls={"required": False})

    def _make_bucket(self) -> None:
        self.run(5)

    def resume_service(self, name: str) -> None:
        self.start(name)
        self.run(3)

    def call(self, name: str, token: str, line: str, body: Any = b"") -> Any:
        return json.loads(self.send_request(name, request(token, line, body)).body)

    def list_statuses(self) -> list[str]:
        keys = self.call("n1", ADMIN, "GET /v1/keys")["keys"]
        return [key["last_use"]["status"] for key in keys if key["id"] == "app"]


def test_a_use_through_any_node_is_shown_to_the_hour():
    store = Store(3)
    assert store.last_use()[:2] == ("never", None)
    store.use("n3")
    assert store.last_use() == ("used", store.hour, None)
    store.end_hour()
    assert store.last_use() == ("used", store.hour, store.hour + 3600)
    store.use("n2")
    assert store.last_use() == ("used", store.hour + 3600, None)
    assert store.last_use("idle")[:2] == ("never", None)
    assert store.list_silent() == {}


def build_requests(key_id: str, secret: str, token: str, now: float) -> dict[str, bytes]:
    """Return an S3 request for each way of sending credentials."""
    signer = Signer(key_id, secret, "localhost")
    header = {"x-amz-security-token": token} if token else {}
    parameter = {"X_Amz_Security_Token": token} if token else {}
    signed_header = f"x-amz-security-token:{token}\n" if token else ""
    signature = sign_v2(secret, f"GET\n\n\n9999999999\n{signed_header}/".encode()).decode()
    signature = signature.replace("+", "%2B")
    basic = base64.b64encode(f"{key_id}:{secret}".encode()).decode()
    v2_link = f"/?AWSAccessKeyId={key_id}&Expires=9999999999&Signature={signature}"
    return {
        "v4": request_of("GET", "/", b"", signer.headers("GET", "/", b"", header, now=now)),
        "v4 link": request_of("GET", signer.link("GET", "/", now, **parameter)),
        "v2 link": request_of("GET", v2_link, b"", header),
        "form": request("", "POST /box", signed_form(key_id, "file", secret, token)),
        "bearer": request(f"{key_id}.{secret}", "GET /", **header),
        "basic": request_of("GET", "/", b"", {"Authorization": f"Basic {basic}", **header}),
    }


@pytest.mark.parametrize("is_session", [False, True])
def test_each_kind_of_credential_counts_only_with_the_right_secret(is_session):
    store = Store()
    assert store.send(request(f"app.{SECRET}", "PUT /box")).status == 200
    sessions = store.cluster.nodes["n1"].features.identity.sessions
    credentials = {}
    for kind in build_requests("app", SECRET, "", store.now):
        key_id = kind.replace(" ", "-") + "-key"
        store.make_key(kind, id=key_id, secret=SECRET)
        credentials[kind] = key_id, (key_id, SECRET, "")
        if is_session:
            session = store.cluster.run(sessions.issue(VerifiedLogin(key_id, "ann")))
            credentials[kind] = key_id, (session.id, session.secret, session.token)
    store.end_hour()
    for kind, (key_id, (sent_id, secret, token)) in credentials.items():
        wrong_request = build_requests(sent_id, "another-secret", token, store.now)[kind]
        assert store.send(wrong_request).status == 403
        # A login is a use too.
        expected_use = ("used", store.hour) if is_session else ("never", None)
        assert store.last_use(key_id)[:2] == expected_use, kind
        status = store.send(build_requests(sent_id, secret, token, store.now)[kind]).status
        assert status == (403 if kind == "form" else 200), kind  # The key may not write.
        assert store.last_use(key_id)[:2] == ("used", store.hour + 3600), kind


def test_requests_share_one_write_per_hour(monkeypatch):
    store = Store()
    rows = []
    monkeypatch.setattr(recorder, "write_fact", lambda txn, key, row: rows.append(row))
    for _ in range(3):
        store.use()
        store.cluster.pass_time(SAVE_DELAY_S + 1)
    assert len(rows) == 1


@pytest.mark.parametrize("size", [1, 3])
def test_a_clean_restart_loses_nothing(size):
    store = Store(size)
    name = f"n{size}"
    store.use(name)
    store.stop(name)
    store.end_hour()
    store.start(name)
    assert store.last_use() == ("used", store.hour, store.hour + 3600)
    assert store.last_use("idle")[0] == "never"


def test_a_killed_node_admits_that_it_may_have_lost_a_use():
    store = Store()
    store.stop("n1")
    store.start("n1")
    store.use()
    used_at = store.now
    store.start("n1")
    store.assert_gap(used_at)
    store.stop("n1")
    store.start("n1")
    store.assert_gap(used_at)
    store.make_key("new", id="new")
    assert store.last_use("new")[0] == "never"


def test_a_killed_node_keeps_the_hours_that_it_has_stored():
    store = Store()
    store.use()
    store.end_hour()
    store.start("n1")
    assert store.last_use()[:2] == ("not_since", store.hour)


def test_a_node_that_is_down_or_hangs_leaves_only_the_present_hour_known():
    store = Store(3)
    store.use()
    store.cluster.nodes["n2"].local.handlers[KeyUseRead] = lambda request: Deferred()
    store.stop("n3")
    asked_at = store.now
    assert store.list_silent() == {"n2": "did not respond in time", "n3": "is down"}
    assert store.now - asked_at < REPLY_TIMEOUT_S + 0.5
    assert store.last_use() == ("used", store.hour, None)
    assert store.last_use("idle") == ("unknown", None, None)
    store.end_hour()
    assert store.last_use() == ("unknown", store.hour, None)


@pytest.mark.parametrize("loss", ["emptied", "running snapshot"])
def test_a_node_that_has_lost_its_record_says_so(loss):
    store = Store(3)
    drive = Drive() if loss == "emptied" else store.copy_drive("n3")
    store.use("n3")
    used_at = store.now
    store.stop("n3")
    store.start("n3", drive=drive)
    store.assert_gap(used_at)


@pytest.mark.long
def test_peers_reveal_the_restore_of_a_stopped_node():
    """Only the simulator's links carry the commit numbers by which they do."""
    cluster = SimulatedStore()
    cluster.call("n1", ADMIN, "POST /v1/keys", {"id": "app", "secret": SECRET})
    drive = cluster.world.hosts["n3"].drive
    cluster.stop("n3")
    snapshot = drive.snapshot()
    cluster.resume_service("n3")
    assert cluster.list_statuses() == ["never"]
    cluster.call("n3", f"app.{SECRET}", "GET /v1/access")
    cluster.stop("n3")
    drive.roll_back(snapshot)
    cluster.resume_service("n3")
    assert cluster.list_statuses() == ["not_since"]


def test_a_lone_node_doubts_a_long_downtime():
    store = Store()
    store.stop("n1")
    drive = store.copy_drive("n1")
    store.set_clocks(7200)
    store.start("n1")
    store.use()
    used_at = store.now
    store.stop("n1")
    store.start("n1", drive=drive)
    store.assert_gap(used_at)


@pytest.mark.long
def test_a_removed_node_leaves_a_gap():
    store = Store(4)
    store.use("n4")
    used_at = store.now
    store.stop("n4")
    view = store.cluster.nodes["n1"].view
    answer = store.call(ADMIN, "POST /v1/cluster/remove", {"name": "n4"})
    assert answer.status == 202, answer
    store.cluster.until(lambda: not view.layout.has_member("n4"), "n4 is removed")
    removed_at = store.now
    store.cluster.pass_time(70)
    store.assert_gap(used_at)
    assert store.last_use()[2] <= removed_at + 62


@pytest.mark.parametrize("interim", ["no writes", "open access"])
def test_a_process_that_kept_no_record_leaves_a_gap(interim, monkeypatch):
    store = Store(2)
    store.stop("n2")
    if interim == "open access":
        store.start("n2", access="open")
        assert store.list_silent() == {"n2": "does not require keys, so it records no use"}
        assert store.last_use()[0] == "unknown"
    else:
        monkeypatch.setattr(recorder, "write_fact", lambda txn, key, row: None)
        store.start("n2")
    used_at = store.now
    store.stop("n2")
    monkeypatch.undo()
    store.start("n2")
    store.assert_gap(used_at)


def test_a_disk_that_cannot_be_written_fails_no_request(monkeypatch):
    def refuse(*_: object) -> None:
        raise StorageFault("The disk is full.")

    store = Store()
    monkeypatch.setattr(recorder, "write_fact", refuse)
    store.use()
    used_at = store.now
    store.cluster.pass_time(SAVE_DELAY_S + 1)
    assert store.last_use()[:2] == ("used", store.hour)
    store.stop("n1")
    store.start("n1")
    store.assert_gap(used_at)


def test_a_use_under_a_slow_clock_does_not_look_old():
    store = Store()
    store.set_clocks(-90 * 86400)
    store.use()
    used_at = store.now + 90 * 86400
    store.set_clocks(90 * 86400)
    store.assert_gap(used_at)


def test_a_use_under_a_fast_clock_does_not_stay_in_the_future():
    store = Store()
    store.set_clocks(90 * 86400)
    store.use()
    store.set_clocks(-90 * 86400)
    assert store.last_use()[:2] == ("used", store.hour)


def test_a_key_from_a_fast_clock_does_not_look_younger_than_an_emptied_node():
    store = Store(2)
    store.set_clocks(86400)
    store.make_key("late", id="late", secret=SECRET)
    store.set_clocks(-86400)
    for name in ("n2", "n1"):
        store.stop(name)
        store.cluster.start(name, "n1", "n2", wipe=True, **WITH_KEYS)
        store.cluster.until(store.cluster.whole, f"{name} serves")
    assert store.last_use("late")[0] == "not_since"


def test_two_nodes_whose_clocks_differ_prove_nothing():
    store = Store(2)
    store.stop("n2")
    right_clock = store.cluster.wall
    store.cluster.wall = WallClock(store.cluster.schedule, -86400)
    store.start("n2")
    store.cluster.wall = right_clock
    store.use("n2")
    assert store.last_use() == ("unknown", None, None)
    assert store.list_silent() == {"n2": "has a clock that differs from that of n1"}


def test_a_new_key_does_not_inherit_the_use_of_its_id():
    store = Store()
    store.use()
    assert store.call(ADMIN, "DELETE /v1/keys/app").status == 200
    store.make_key("app", id="app", reuse_id=True)
    assert store.last_use()[:2] == ("never", None)


def test_an_imported_key_may_have_been_used_before():
    store = Store()
    imported_key = {"secret": SECRET, "user": "ann", "policies": {}}
    assert store.call(ADMIN, "PUT /v1/keys/ann/import", imported_key).status == 200
    assert store.last_use("ann")[0] == "not_since"


@pytest.mark.long
def test_a_restored_key_may_have_been_used_before(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DYNAMO_BACKUP_PASSPHRASE", "open sesame")
    old_store = Store()
    new_store = Store()
    old_store.make_key("old", id="old")
    old_store.end_hour()
    Operator(old_store).run("make dir")
    new_store.cluster.pass_time(130)
    restored_at = new_store.now
    Operator(new_store).run("restore dir --overwrite --yes")
    status, _, unused_since = new_store.last_use("old")
    assert status == "not_since"
    assert unused_since >= restored_at
