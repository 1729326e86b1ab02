"""No command reports success while a loss of all replicas waits to be accepted."""

from dynamo.cli.support.session import Session
from dynamo.client.failure import EXIT_CRITICAL
from dynamo.client.login import Login
from dynamo.client.node_client import Timing
from sim.clients.http_client import request_bytes
from tests.support.machine_fleet import MachineFleet
from tests.support.s3_commands import run_command, stream_response


def test_the_checks_fail_until_the_loss_is_accepted():
    fleet = MachineFleet(1, 3)
    fleet.form_cluster((1, 2, 3))
    fleet.create_bucket(1, "scratch", n=1)
    fleet.create_bucket(1, "photos")
    fleet.kill(3)
    fleet.restore(3, None)
    fleet.start(3)
    fleet.await_health((1, 2, 3))

    def send(node, method, target, headers, blocks, *_):
        request = request_bytes(method.encode(), target.encode(), [], b"".join(blocks or ()))
        return stream_response(node, fleet.send(1, request))

    def run(line):
        session = Session(Timing(fleet.world.elapsed, fleet.world.run_for, fleet.world.elapsed))
        session.login = Login(node="http://127.0.0.1:8001")
        result = run_command(session, send, line, "", {})
        return result.exit_code, " ".join(result.output.split())

    for line in ("status", "wait", "scrub", "scrub n1", "scrub --bucket scratch", "doctor"):
        status, output = run(line)
        assert status == EXIT_CRITICAL, output
        assert "Files of scratch may be lost: the recovery of n3" in output
    assert "dynamo backup restore" in output
    assert "dynamo ring accept-loss" in output
    assert run("scrub --bucket photos")[0] == 0

    assert run("ring accept-loss") == (0, "Accepted the loss of files in scratch.")
    assert run("ring accept-loss") == (0, "No loss is waiting to be accepted.")
    for line in ("status", "wait", "scrub"):
        status, output = run(line)
        assert status != EXIT_CRITICAL
        assert "lost" not in output
