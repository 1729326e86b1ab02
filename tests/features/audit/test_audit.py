"""The audit log of a cluster: what it records, and how it is searched."""

import base64
import errno
import hashlib
import json
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dynamo.config import ConfigError
from dynamo.features.audit.recorder import REFUSALS_MAX
from dynamo.runtime.folder import MemoryFolder
from tests.support.s3 import ADMIN, API_PORT, WITH_KEYS, Answer, S3Cluster, request_of
from tests.support.versioned_s3 import ENABLED

AS_ADMIN = {"Authorization": f"Bearer {ADMIN}"}


class Audited(S3Cluster):
    """A cluster with the key `app`, which owns the bucket `box`."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        super().__init__(size, **WITH_KEYS, **settings)
        self.key = self.make_key("app")
        self.signed = {"Authorization": f"Bearer {self.key['id']}.{self.key['secret']}"}
        assert self.app("PUT", "/box").status == 200

    def app(self, method: str, path: str, body: bytes = b"", **where: Any) -> Answer:
        return self.ask(method, path, body, self.headers(body), **where)

    def headers(self, body: bytes) -> dict[str, str]:
        digest = base64.b64encode(hashlib.md5(body).digest()).decode()
        return {**self.signed, "Content-MD5": digest} if body.startswith(b"<") else self.signed

    def search(self, query: str = "") -> Any:
        answer = self.ask("GET", f"/v1/audit?{query}", headers=AS_ADMIN, port=API_PORT)
        assert answer.status == 200, answer
        return json.loads(answer.body)

    def told(self, query: str, *fields: str) -> list[tuple[Any, ...]]:
        """Return some fields of the entries that a query finds, the oldest first."""
        return [tuple(map(each.get, fields)) for each in self.search(query)["entries"][::-1]]


def bulk_delete(*objects: str) -> bytes:
    return f"<Delete>{''.join(f'<Object>{each}</Object>' for each in objects)}</Delete>".encode()


@pytest.fixture(scope="module")
def store() -> Audited:
    return Audited(lifecycle={"day_seconds": 2.0})


def test_each_delete_is_found_by_its_file_whichever_node_and_api_took_it(store: Audited) -> None:
    for name in ("a", "b", "c", "d%20%C3%A9", "e"):
        store.app("PUT", f"/box/one/{name}")
    store.app("GET", "/box/one/a")
    store.app("DELETE", "/box/one/a", at="n2")
    store.app("POST", "/box?delete", bulk_delete("<Key>one/b</Key>", "<Key>one/c</Key>"), at="n3")
    store.app("DELETE", "/v1/buckets/box/objects/one/d%20%C3%A9", port=API_PORT)
    form = {**store.signed, "Content-Type": "application/x-www-form-urlencoded"}
    store.ask("POST", "/delete/file/", b"bucket=box&name=one/e", form, port=API_PORT)
    assert store.told("file=box/one/", "file", "node") == [
        ("box/one/a", "n2"),
        ("box/one/b", "n3"),
        ("box/one/c", "n3"),
        ("box/one/d é", "n1"),
        ("box/one/e", "n1"),
    ]
    fields = "key", "name", "address", "action", "target", "outcome"
    assert store.told("file=box/one/c&key=app&since=1h", *fields) == [
        (store.key["id"], "app", "127.0.0.1", "DeleteObject", "box/one/c", "done")
    ]
    assert store.told("file=box/one/&key=other") == store.told("file=box/one/&until=1h") == []
    page = store.search("file=box/one/&limit=3")
    assert store.told(f"file=box/one/&start_after={page['next']}", "file") == [
        ("box/one/a",),
        ("box/one/b",),
    ]


def test_each_file_of_a_bulk_delete_has_its_own_outcome(store: Audited) -> None:
    store.app("PUT", "/kept")
    store.app("PUT", "/kept?versioning", ENABLED)
    made = store.app("PUT", "/kept/a").headers["x-amz-version-id"]
    objects = (f"<Key>a</Key><VersionId>{each}</VersionId>" for each in (made, "none"))
    store.app("POST", "/kept?delete", bulk_delete(*objects))
    body = bulk_delete("<Key>a</Key>")
    store.ask("POST", "/kept?delete", body, {"Content-MD5": store.headers(body)["Content-MD5"]})
    store.app("DELETE", "/kept")
    assert store.told("file=kept/a", "key", "file", "version", "outcome") == [
        (store.key["id"], "kept/a", made, "done"),
        (store.key["id"], "kept/a", "none", "failed"),
        ("nobody", "kept/a", None, "refused"),
        (store.key["id"], "kept/", None, "done"),
    ]


def test_a_delete_is_recorded_although_its_client_disconnected(store: Audited) -> None:
    body, client = bulk_delete("<Key>left</Key>"), store.connect()
    drives = [node.drive for node in store.cluster.up]
    store.app("PUT", "/box/left")
    for drive in drives:
        drive.delay = 0.5
    client.send(request_of("POST", "/box?delete", body, store.headers(body)))
    client.vanish()
    for drive in drives:
        drive.delay = 0.002
    assert store.told("file=box/left", "name", "outcome") == [("app", "unknown")]


@pytest.mark.long
def test_a_lifecycle_rule_is_named_in_the_log_and_on_its_delete_marker(store: Audited) -> None:
    store.app("PUT", "/old")
    store.app("PUT", "/old?versioning", ENABLED)
    store.app("PUT", "/old/f")
    rule = "<Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration></Rule>"
    rules = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
    assert store.app("PUT", "/old?lifecycle", rules).status == 200
    store.cluster.pass_time(5)
    assert store.told("file=old&only=deletes", "key", "file") == [("lifecycle", "old/f")]
    assert store.app("GET", "/old?versions").texts("DeleteMarker/Owner/DisplayName") == [
        "lifecycle"
    ]


def test_changes_are_recorded_and_rejections_up_to_a_limit() -> None:
    store = Audited(1)
    store.cluster.pass_time(1 - store.cluster.wall_ms() % 1000 / 1000)
    store.send_together(*[request_of("GET", "/box/f?secret=x")] * (REFUSALS_MAX + 7))
    store.app("DELETE", "/v1/buckets/box?recursive=true", port=API_PORT)
    assert store.told("", "action", "target", "kind", "left_out") == [
        ("POST /v1/keys", store.key["id"], "change", None),
        ("CreateBucket", "box/", "change", None),
        *[("GetObject", "box/f", "refusal", None)] * REFUSALS_MAX,
        ("DELETE /v1/buckets/<bucket>", "/v1/buckets/box", "delete", 7),
    ]


def test_anonymous_clients_cannot_fill_the_space_of_deletes_and_changes(store: Audited) -> None:
    client, links = store.connect(), [store.cluster.link("n1", each) for each in ("n2", "n3")]
    for link in links:
        link.hang = True
    client.send(request_of("DELETE", "/none"))
    client.vanish()
    for link in links:
        link.hang = False
    store.cluster.pass_time(2 - store.cluster.wall_ms() % 1000 / 1000)
    store.send_together(*[request_of("PUT", "/none?policy")] * (REFUSALS_MAX + 7))
    assert store.told("file=none", "kind", "outcome") == [
        ("refusal", "unknown"),
        *[("refusal", "failed")] * REFUSALS_MAX,
    ]


@pytest.mark.long
def test_the_response_names_the_nodes_whose_entries_are_missing() -> None:
    store = Audited()
    store.cluster.link("n1", "n2").hang = True
    assert [each["node"] for each in store.search()["silent"]] == ["n2"]


def test_optional_log_file_gets_a_copy_and_all_requests(tmp_path: Path) -> None:
    store = Audited(1, log={"audit": str(tmp_path / "audit.log"), "audit_scope": "all"})
    store.app("PUT", "/box/f")
    store.cluster.pass_time(0.1)
    line = json.loads((tmp_path / "audit.log").read_text().splitlines()[-1])
    assert (line["action"], line["target"], line["status"]) == ("PutObject", "box/f", 200)
    with pytest.raises(ConfigError, match=r"log\.audit: .*audit\.log cannot be written"):
        S3Cluster(1, log={"audit": str(tmp_path / "missing" / "audit.log")})


def test_log_failure_is_reported_and_does_not_block_deletes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    store = Audited(1)
    store.search()
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFolder, "append", fail)
        assert store.app("DELETE", "/box/lost").status == 204
        store.cluster.pass_time(0.1)
    check = store.cluster.nodes["n1"].self_check
    assert "log_fails" in [problem.code for problem, _ in check.problems()]
    store.app("DELETE", "/box/f")
    assert store.told("only=deletes", "file", "left_out") == [("box/f", 1)]
    assert [(gap["node"], gap["cause"]) for gap in store.search("file=box/lost")["gaps"]] == [
        ("n1", "failed")
    ]
    assert "log_fails" not in [problem.code for problem, _ in check.problems()]


@pytest.mark.parametrize(
    "query", ["since=soon", "until=12:00", "start_after=1", "only=x", "limit=0"]
)
def test_a_wrong_parameter_is_rejected(store: Audited, query: str) -> None:
    assert store.ask("GET", f"/v1/audit?{query}", headers=AS_ADMIN, port=API_PORT).status == 400


def test_an_entry_has_the_exact_time_the_address_and_the_status(tmp_path: Path) -> None:
    store = Audited(1, log={"audit": str(tmp_path / "audit.log")})
    store.cluster.pass_time(3.217)
    before = store.cluster.wall_ms()
    store.app("DELETE", "/box")
    moments = (
        datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds")
        for ms in range(before, store.cluster.wall_ms() + 1)
    )
    store.cluster.pass_time(2)
    (found,) = store.told("only=deletes", "time", "address", "status")
    assert found in [(moment.replace("+00:00", "Z"), "127.0.0.1", 204) for moment in moments]
    line = (tmp_path / "audit.log").read_text().splitlines(keepends=True)[-1]
    assert line.endswith("}\n")
    assert json.loads(line)["time"] == found[0]


def test_rejections_of_read_only_revoked_and_missing_keys_are_recorded() -> None:
    store, path = Audited(1), "/v1/buckets/box/objects/k%20%C3%A9"
    reader = store.make_key("reader")
    as_reader = {"Authorization": "Bearer {id}.{secret}".format(**reader)}
    ask = partial(store.ask, port=API_PORT)
    ask("PUT", f"/v1/buckets/box/keys/{reader['id']}", b'{"right": "read"}', store.signed)
    before = len(store.told(""))
    assert ask("PUT", path, b"x", store.signed).status == 200
    assert ask("GET", path, headers=as_reader).status == 200
    assert ask("GET", "/v1/cluster", headers=AS_ADMIN).status == 200
    assert len(store.told("")) == before

    ask("PUT", path, b"y", as_reader)
    ask("GET", "/v1/keys")
    ask("DELETE", f"/v1/keys/{reader['id']}", headers=AS_ADMIN)
    ask("GET", path, headers=as_reader)
    route, target = "/v1/buckets/<bucket>/objects/<rest:key>", "/v1/buckets/box/objects/k é"
    assert store.told("", "key", "action", "target", "outcome")[before:] == [
        (reader["id"], f"PUT {route}", target, "refused"),
        ("nobody", "GET /v1/keys", "/v1/keys", "refused"),
        ("admin", "DELETE /v1/keys/<key_id>", f"/v1/keys/{reader['id']}", "done"),
        ("nobody", f"GET {route}", target, "refused"),
    ]


@pytest.mark.long
def test_the_removal_of_a_node_is_recorded() -> None:
    store = Audited(4)
    store.cluster.nodes["n4"].kill()
    store.cluster.pass_time(30)
    answer = store.ask("POST", "/v1/cluster/remove", b'{"name": "n4"}', AS_ADMIN, port=API_PORT)
    assert answer.status == 202, answer
    last = store.told("", "key", "action", "target", "kind", "outcome")[-1]
    assert last == ("admin", "POST /v1/cluster/remove", "n4", "change", "done")


def test_entries_name_the_node_and_tell_a_change_from_its_cancellation() -> None:
    store = Audited(2)
    requests = (
        ("POST /v1/cluster/leave", {"force": True}, "n1 (force)"),
        ("POST /v1/cluster/leave", {"cancel": True}, "n1 (cancel)"),
        (
            "POST /v1/cluster/remove",
            {"names": ["n8", "n9"], "accept_loss": True},
            "n8, n9 (accept_loss)",
        ),
        ("PUT /v1/rebuild/pause", {"seconds": 60}, "pause for 60 s"),
        ("PUT /v1/rebuild/pause", {"seconds": 0}, "resume"),
        ("POST /v1/disks", {"node": "n1", "remove": "/mnt/b"}, "remove /mnt/b on n1"),
        ("POST /v1/aside/discard", {"stamp": "0", "member": "n2"}, "n2"),
        ("POST /v1/cluster/merge", {"keep": "n2"}, "keep n2"),
    )
    for line, body, target in requests:
        method, path = line.split()
        store.ask(method, path, json.dumps(body).encode(), AS_ADMIN, port=API_PORT)
        (entry,) = store.search("limit=1")["entries"]
        assert (entry["action"], entry["target_text"]) == (line, f"{path}: {target}")
