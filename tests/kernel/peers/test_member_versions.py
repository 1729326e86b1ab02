"""What is sent to, and accepted from, a member depends on its protocol version."""

from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from dynamo.errors import PeerRefused, PeerUnreachable
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.peer_messages import BucketList
from dynamo.kernel.wire.protocol import OLDEST
from dynamo.kernel.wire.request_signing import Signer
from tests.support.messages import Loner, SameRelease, dial, peer_api


def speak(monkeypatch, version: int) -> None:
    monkeypatch.setattr(SameRelease, "version_of", lambda *_: version)
    monkeypatch.setattr(SameRelease, "is_refused", lambda *_: version < OLDEST)


@pytest.mark.parametrize(
    ("version", "request_from", "error"),
    [
        (OLDEST - 1, lambda far: far.call(BucketList()), PeerUnreachable),
        (OLDEST - 1, lambda far: far.read_chunk(b"a"), PeerUnreachable),
        (OLDEST, lambda far: far.call(BucketList()), PeerRefused),
    ],
)
def test_a_member_gets_no_request_above_its_version(monkeypatch, version, request_from, error):
    speak(monkeypatch, version)
    monkeypatch.setattr(BucketList, "since", OLDEST + 1)
    http, clock, errors = Mock(), Clock(), list[type]()
    far = dial("n2:1", 0, Loner(), http=http, reactor=clock, signer=Signer(()), timeout=1.0)
    request_from(far).addErrback(lambda failure: errors.append(failure.type))
    clock.advance(0)
    assert errors == [error]
    assert http.mock_calls == []


@pytest.mark.parametrize("version", [OLDEST - 1, OLDEST])
def test_only_the_batches_of_a_refused_member_are_rejected(monkeypatch, version) -> None:
    speak(monkeypatch, version)
    api = peer_api(Mock(), Signer(()))
    reason = api.rejection_reason(MessageOrigin("n2", 1, "boot", 1), {BucketList})
    assert ("too old" in reason) == (version < OLDEST)
