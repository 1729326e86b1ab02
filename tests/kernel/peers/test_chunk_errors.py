"""An absent, a corrupt and an unreadable chunk are different results on the wire."""

import pytest
from twisted.internet.defer import fail
from twisted.internet.task import Clock

from dynamo.errors import (
    Corrupt,
    MissingChunks,
    NotReady,
    PeerProtocolError,
    StorageFault,
)
from dynamo.kernel.wire.request_signing import Signer
from tests.kernel.peers.test_chunk_batches import Peer
from tests.support.messages import Loner, dial


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (MissingChunks((b"a",)), MissingChunks),
        (Corrupt("wrong"), Corrupt),
        (StorageFault("Permission denied"), StorageFault),
        (NotReady("The disk hangs."), PeerProtocolError),
    ],
)
def test_the_reader_learns_why_it_got_no_chunk(monkeypatch, error, expected) -> None:
    peer, me, seen = Peer(), Loner(), list[type]()
    monkeypatch.setattr(peer, "read_chunk", lambda *_: fail(error))
    far = dial("n2:1", 0, me, http=peer, reactor=Clock(), signer=Signer(()), timeout=1.0)
    far.read_chunk(b"a").addErrback(lambda failure: seen.append(failure.type))
    assert seen == [expected]
