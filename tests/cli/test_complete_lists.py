"""A list is complete, refused, or says that it is partial. So is what a command concludes."""

import json
import re
from collections.abc import Iterator
from typing import NamedTuple

import click
import pytest
from click.testing import Result

from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.failure import EXIT_DENIED, EXIT_TEMPFAIL
from dynamo.client.login import Login
from dynamo.client.node_client import Timing
from sim.world.reactor import Reactor
from tests.support.cluster import API_PORT
from tests.support.fake_providers import OtherStore, Refusal
from tests.support.s3 import ADMIN, LOOPBACK
from tests.support.s3_commands import CommandedS3Cluster, run_command
from tests.support.scripted_node import Reply, ScriptedNode
from tests.support.scripted_node import run_command as run_scripted

SECRET = "a-long-secret"
LOGINS = {
    "admin": Login(admin_token=ADMIN),
    "admin with a key": Login(admin_token=ADMIN, key=f"owner.{SECRET}"),
    **{name: Login(key=f"{name}.{SECRET}") for name in ("observer", "owner", "other", "narrow")},
}
TARGET_IP = "10.0.2.1"


class Scene(CommandedS3Cluster):
    """The keys `owner` and `other` own `photos` and `orders`. Both buckets are mirrored."""

    def __init__(self, size: int) -> None:
        super().__init__(size)
        reactor = Reactor(self.cluster.network.add_machine("store", TARGET_IP))
        self.target = OtherStore(reactor, self.cluster.wall)
        reactor.listenTCP(80, self.target)
        remote = {"url": f"http://{TARGET_IP}", "key_id": "id", "secret": "secret"}
        assert self.rest("PUT", "/v1/remotes/far", remote).status == 200
        for key, bucket in (("owner", "photos"), ("other", "orders")):
            self.make_key(key, id=key, secret=SECRET)
            assert self.s3("PUT", f"/{bucket}", token=LOGINS[key].key).status == 200
            self.succeed(f"mirror add {bucket}/{bucket}/ far")
        self.succeed(f"key make observer --id observer --secret {SECRET} --observe")
        self.succeed(f"key make narrow --id narrow --secret {SECRET} --write photos --read photos")
        self.put_file("photos/photos/cat", "owner")

    def put_file(self, path: str, key: str) -> None:
        assert self.s3("PUT", f"/{path}", b"content", LOGINS[key].key).status == 200

    def run_as(self, name: str, line: str) -> Result:
        session = Session(Timing(self.reactor.seconds, self.cluster.pass_time, self.wall_clock))
        session.login = LOGINS[name]._replace(node=f"http://{LOOPBACK}:{API_PORT}")
        return run_command(session, self.send_to_node, line, "", {"COLUMNS": "200"})


class Listing(NamedTuple):
    arguments: str = ""
    entries: str = ""
    """The words that a complete result has."""

    needs_all_nodes: bool = False
    """True if each node has entries that no other knows."""


LISTINGS = {
    "aside list": Listing("n3", needs_all_nodes=True),
    "audit": Listing("", "photos orders", needs_all_nodes=True),
    "bucket ls": Listing("", "photos orders"),
    "disk list": Listing("", "n1 n2 n3"),
    "du": Listing("", "photos orders"),
    "issuer ls": Listing(),
    "key ls": Listing("", "observer owner other narrow", needs_all_nodes=True),
    "ls": Listing("", "photos orders"),
    "mirror ls": Listing("", "photos orders"),
    "orphans list": Listing(needs_all_nodes=True),
    "remote ls": Listing("", "far"),
    "top": Listing("--once", "photos orders", needs_all_nodes=True),
    "trace": Listing("--once", needs_all_nodes=True),
    "uploads ls": Listing("photos", "unfinished.bin"),
    "versions": Listing("photos/photos/cat", "current"),
    "webhook ls": Listing("", "photos orders"),
}
FILE_LISTINGS = {"du", "uploads ls", "versions"}
"""These need a key, because the admin token reads no files."""

LOCAL_LISTINGS = {"backup ls"}
"""These read a directory, and ask no node."""


def find_listings(command: click.Command, name: str = "") -> Iterator[str]:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            subcommand = command.get_command(context, word)
            assert subcommand is not None
            yield from find_listings(subcommand, f"{name} {word}".strip())
    elif name.split()[-1] in ("ls", "list") or (command.help or "").startswith("List"):
        yield name


def test_every_listing_command_is_covered() -> None:
    assert set(find_listings(root)) - set(LISTINGS) == LOCAL_LISTINGS


def judge(result: Result, listing: Listing, *, is_node_down: bool) -> str:
    if result.exit_code in (EXIT_DENIED, EXIT_TEMPFAIL):
        return "refused" if "There are no" not in result.output else "false"
    lacks_node = is_node_down and listing.needs_all_nodes
    if "is partial" in result.stderr or (lacks_node and re.search(r"\bn3\b", result.stderr)):
        return "partial" if "There are no" not in result.output else "false"
    has_all = all(entry in result.stdout for entry in listing.entries.split())
    return "complete" if has_all and not lacks_node and result.exit_code == 0 else "false"


def test_each_list_is_complete_refused_or_marked_as_partial() -> None:
    scene = Scene(3)
    scene.put_file("orders/17", "other")
    assert (
        scene.s3("POST", "/photos/unfinished.bin?uploads", token=LOGINS["owner"].key).status == 200
    )
    scene.succeed(f"webhook allow hook http://{TARGET_IP}/hook")
    for bucket in ("photos", "orders"):
        scene.succeed(f"webhook add {bucket} hook")
    scene.cluster.pass_time(10)
    for is_node_down in (False, True):
        if is_node_down:
            scene.cluster.nodes["n3"].kill()
            scene.cluster.until(lambda: not scene.cluster.nodes["n1"].view.is_healthy("n3"), "down")
        verdicts = {}
        for command, listing in LISTINGS.items():
            for name in ("admin", "observer", "owner", "narrow"):
                result = scene.run_as(name, f"{command} {listing.arguments}")
                verdicts[command, name] = judge(result, listing, is_node_down=is_node_down)
                assert verdicts[command, name] != "false", (command, name, result.output)
            if not (is_node_down and listing.needs_all_nodes):
                assert verdicts[command, "admin"] == "complete" or command in FILE_LISTINGS, command
        for command in ("bucket ls", "mirror ls"):
            seen = [verdicts[command, name] for name in ("observer", "owner", "narrow")]
            assert seen == ["complete", "partial", "partial"]


@pytest.fixture
def scene() -> Scene:
    return Scene(1)


def test_a_list_is_partial_only_if_something_is_left_out(scene: Scene) -> None:
    def read_marks(name: str) -> list[bool]:
        lines = ("bucket ls", "du", "mirror ls")
        marks = [json.loads(scene.run_as(name, f"{x} --json").stdout)["partial"] for x in lines]
        codes = scene.rest("GET", "/v1/codes", token=LOGINS[name].key)
        return [*marks, json.loads(codes.body)["partial"]]

    assert scene.rest("PUT", "/v1/buckets/orders/code", {"code": "2+2"}).status == 200
    assert read_marks("owner") == [True] * 4
    assert scene.run_as("owner", "mirror ls photos").stderr == ""
    scene.succeed("key allow owner --owner orders")
    assert read_marks("owner") == [False] * 4


def test_wait_does_not_succeed_while_the_mirror_of_another_key_fails(scene: Scene) -> None:
    def refuse_orders(call) -> None:
        if call.url.startswith("/orders"):
            raise Refusal(503, "SlowDown", "planted words")

    scene.target.rules.append(refuse_orders)
    scene.put_file("orders/orders/17", "other")
    for name in ("admin with a key", "observer"):
        result = scene.run_as(name, "mirror wait --timeout 3")
        assert (result.exit_code, "mirror of orders" in result.stderr) == (1, True)
        for line in ("mirror ls", "mirror ls orders"):
            output = scene.run_as(name, line).output
            assert ("is failing" in output, "planted" in output) == (True, name != "observer")
    result = scene.run_as("owner", "mirror wait")
    assert result.exit_code == EXIT_DENIED
    assert "Name the bucket, or use the admin token." in result.stderr
    assert scene.run_as("owner", "mirror wait photos").stderr == "All files are copied.\n"
    assert "may not check" in scene.run_as("observer", "mirror wait photos").stderr


def test_the_admin_with_a_key_manages_the_mirrors_of_other_keys(scene: Scene) -> None:
    for verb in ("resume", "wait", "verify"):
        assert scene.run_as("admin with a key", f"mirror {verb} orders").exit_code == 0
    assert "orders and photos will stop" in scene.run_as("admin with a key", "remote rm far").stderr
    assert scene.run_as("observer", "mirror rm orders").exit_code == EXIT_DENIED
    assert scene.run_as("admin with a key", "mirror rm orders").exit_code == 0


def test_rm_mentions_mirrors_that_the_key_may_not_see(scene: Scene) -> None:
    prompt = scene.run_as("narrow", "rm -r photos/photos").stderr
    assert ("their copies in any mirror" in prompt, TARGET_IP in prompt) == (True, False)
    assert f"copies in http://{TARGET_IP}/photos" in scene.run_as("owner", "rm -r photos/").stderr
    scene.succeed("mirror rm photos")
    assert "copies" not in scene.run_as("owner", "rm -r photos/").stderr
    scene.succeed("mirror rm orders")
    assert "copies" not in scene.run_as("narrow", "rm -r photos/").stderr


@pytest.mark.parametrize(
    ("access", "token", "is_partial"),
    [("keys", "", True), ("keys", ADMIN, False), ("open", "", False)],
)
def test_the_list_of_an_older_node_is_complete_only_if_no_key_has_filtered_it(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch, access: str, token: str, is_partial: bool
) -> None:
    monkeypatch.setenv("DYNAMO_KEY", LOGINS["owner"].key)
    monkeypatch.setenv("DYNAMO_ADMIN_TOKEN", token)
    store.prepare("GET /v1/access", Reply(200, {"access": access, "cluster": "demo", "nodes": []}))
    store.prepare("GET /v1/mirrors", Reply(200, {"mirrors": []}))
    message = run_scripted("mirror", "ls", url=store.url).stderr
    assert ("is partial" in message, "There are no" in message) == (is_partial, not is_partial)
