"""Tests of commands that run with a node's variables, in its container or in a job of the chart."""

from types import SimpleNamespace

import pytest

from dynamo.cli.rollout.apply import apply_file
from dynamo.cli.rollout.rules import NodeStatus
from dynamo.cli.rollout.waiting import Waiter
from dynamo.cli.support import session
from dynamo.client.failure import Failure
from dynamo.client.login import Login
from tests.support.scripted_node import FakeTime, Reply, run_command

pytestmark = pytest.mark.long


def test_the_apply_job_does_not_wait_for_a_file_in_the_volume_of_a_node(
    store, tmp_path, monkeypatch
) -> None:
    time = FakeTime()
    monkeypatch.setattr(session, "REAL_TIME", time.timing)
    monkeypatch.setenv("DYNAMO_CA", str(tmp_path / "secrets/ca.pem"))
    file = tmp_path / "apply.yaml"
    file.write_text("buckets: {uploads: {}}")
    nodes = SimpleNamespace(
        fetch_status=lambda _: NodeStatus(""),
        open_session=lambda _: SimpleNamespace(login=Login(store.url)),
    )
    apply_file(nodes, ["store-0"], Waiter(time.timing, "default", "store-0"), [str(file)])
    assert store.files("uploads") == {}
    assert time.slept == []
    store.prepare("GET /v1/deleted-buckets", Reply(200, {"buckets": [{"name": "gone"}]}))
    file.write_text("buckets: {gone: {}}")
    with pytest.raises(Failure, match="For --force, set the value apply"):
        apply_file(nodes, ["store-0"], Waiter(time.timing, "default", "store-0"), [str(file)])


@pytest.mark.parametrize("command", ["connect aws", "link --upload photos/a"])
@pytest.mark.parametrize(
    ("names", "is_warned"), [("a.test, b.test", True), ("a.test,127.0.0.1", False), ("", False)]
)
def test_a_url_without_a_name_for_clients_has_a_warning(
    store, monkeypatch, command, names, is_warned
) -> None:
    monkeypatch.setenv("DYNAMO_ADVERTISE_NAMES", names)
    store.members[0]["s3"] = store.members[0]["api"]
    store.prepare("POST /v1/links", Reply(200, {"url": store.url, "until": None}))
    result = run_command(*command.split(), url=store.url)
    assert (result.exit_code, store.url in result.stdout) == (0, True)
    assert ("may not reach 127.0.0.1" in result.stderr) == is_warned
