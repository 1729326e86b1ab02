"""Orders to the other processes of a host."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from dynamo.errors import PeerUnreachable
from dynamo.features.multicore.messages import HostAnswer
from dynamo.features.multicore.processes import COMMAND_ATTEMPTS, COMMAND_RETRY_S, LocalProcesses
from tests.support.disk import now


@pytest.mark.parametrize(
    ("failures", "silent"),
    [(0, set()), (COMMAND_ATTEMPTS - 1, set()), (COMMAND_ATTEMPTS, {"n1/2"})],
)
def test_unacknowledged_command_is_resent_to_the_process(failures, silent):
    clock, calls = Clock(), []

    def call(question):
        calls.append(question)
        if len(calls) <= failures:
            return fail(PeerUnreachable("n1/2", "is away"))
        return succeed(HostAnswer(b"done"))

    replica = SimpleNamespace(name="n1/2", call=call)
    peers = {
        "n1/2": SimpleNamespace(replica=replica, health=SimpleNamespace(receives_requests=True))
    }
    view = SimpleNamespace(name="n1", peers=SimpleNamespace(by_name=peers))
    processes = LocalProcesses(view, None, clock)
    processes.topics["pause"] = lambda task: succeed(b"done")
    ordered = Deferred.fromCoroutine(processes.command_all("pause", "scrub"))
    clock.pump([COMMAND_RETRY_S] * COMMAND_ATTEMPTS)
    assert now(ordered) == (dict.fromkeys({"n1", "n1/2"} - silent, b"done"), silent)
    assert len(calls) == min(failures + 1, COMMAND_ATTEMPTS)
