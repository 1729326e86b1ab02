"""What the commands say about the other direction of a pair, and about broken connections."""

import pytest

from dynamo.cli.support.session import Session
from dynamo.client.login import Login
from dynamo.client.node_client import Timing
from sim.clients.http_client import Response
from tests.features.mirrors.test_providers import Scene
from tests.support.cluster import API_PORT
from tests.support.s3_commands import run_command, stream_response
from tests.support.sites import make_sites, settle


def run(site, line):
    def send(node, method, target, headers, blocks, *_):
        fields = {name: value for name, value in headers.items() if name != "Content-Length"}
        answer = site.ask(method, target, b"".join(blocks or ()), fields, port=API_PORT)
        received = {name.encode(): value.encode() for name, value in answer.headers.items()}
        return stream_response(node, Response(answer.status, received, answer.body))

    session = Session(Timing(site.reactor.seconds, site.cluster.pass_time, site.reactor.seconds))
    session.login = Login(f"http://localhost:{API_PORT}")
    result = run_command(session, send, line, "", {})
    assert result.exit_code == 0, result.output
    return " ".join(result.output.split())


def test_rm_names_the_other_direction_even_if_that_is_new():
    here, there = make_sites(1, 1)
    here.mirror_to(there)
    settle(here)
    there.mirror_to(here)
    message = run(here, "mirror rm box")
    assert "still copies its writes and deletes to box" in message
    assert "run `dynamo mirror rm box`" in message
    assert run(there, "mirror rm box") == "The mirror was removed. Files on the target are kept."


def test_ls_shows_that_the_target_has_mirrors():
    here, there = make_sites(1, 1)
    here.mirror_to(there)
    settle(here)
    assert "mirrors of its own" not in run(here, "mirror ls")
    there.mirror_to(here)
    settle(here, there)
    assert f"{here.url}/box has mirrors of its own" in run(there, "mirror ls")


@pytest.mark.parametrize("is_silent", [False, True])
def test_rm_does_not_wait_for_a_target_that_cannot_tell(is_silent):
    scene = Scene()
    scene.copy()
    scene.store.rules.append(lambda call: is_silent)
    started_at = scene.here.reactor.seconds()
    assert "It is unknown whether" in run(scene.here, "mirror rm box")
    assert scene.here.reactor.seconds() - started_at < 4
    assert scene.here.deliveries() == []


def drop_connections(scene, is_dropped):
    def drop(call):
        if is_dropped(call):
            call.transport.abortConnection()
        return is_dropped(call)

    scene.store.rules.append(drop)


@pytest.mark.parametrize("methods", [("PUT",), ("PUT", "GET", "HEAD")])
def test_a_target_that_drops_connections_rejects_no_file(methods):
    scene = Scene()
    scene.copy()
    drop_connections(scene, lambda call: call.method in methods)
    for key in "abc":
        scene.here.put(key)
    state = scene.state(45)
    assert (state["state"], state["refused"]) == ("failing", 0)
    assert "is failing: The connection was closed" in run(scene.here, "mirror ls")
    scene.store.rules.clear()
    settle(scene.here)
    assert sorted(scene.store.bodies()) == ["a", "b", "c"]


def test_a_file_whose_transfers_break_blocks_no_other_and_is_not_called_rejected():
    scene = Scene()
    scene.copy()
    drop_connections(scene, lambda call: call.key == "bad")
    scene.here.put("bad")
    for number in range(10):
        scene.here.put(f"good{number}")
        scene.here.cluster.pass_time(6)
    assert len(scene.store.bodies()) == 10
    output = run(scene.here, "mirror ls")
    problems = str(scene.here.call("GET", "/v1/problems"))
    assert ("cannot send 1 file" in output, "reject" in output) == (True, False)
    assert "cannot send some files" in problems


def test_a_long_error_keeps_its_words_and_commands():
    scene = Scene()
    scene.copy()
    message = f"{'Some words. ' * 24}Run `dynamo du --versions box`. {'More words. ' * 40}"
    scene.refuse("PUT", 400, "InvalidRequest", message)
    scene.here.put("a")
    error = scene.state(5)["last_error"]
    assert "Run `dynamo du --versions box`." in error
    assert error.endswith((' More …".', ' words. …".'))
