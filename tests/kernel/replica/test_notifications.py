"""Requests that are repeated until an unreachable member returns."""

from unittest.mock import Mock

from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock

from dynamo.errors import PeerUnreachable
from dynamo.kernel.replica.transfer import NOTIFY_RETRY_S, notify_with_retries
from dynamo.kernel.wire.peer_messages import ChunksDiscard


def test_a_notification_follows_a_member_to_its_new_address():
    replicas = {"n2": Mock(call=lambda _: fail(PeerUnreachable("n2", "is down", sent=False)))}
    clock = Clock()
    request = ChunksDiscard((), b"upload")
    notify_with_retries(Mock(replica=replicas.get), "n2", request, clock)
    clock.advance(NOTIFY_RETRY_S)
    replicas["n2"] = Mock(call=Mock(return_value=succeed(None)))
    clock.advance(NOTIFY_RETRY_S)
    replicas["n2"].call.assert_called_once_with(request)
    assert not clock.getDelayedCalls()
