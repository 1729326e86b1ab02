"""An absent, a corrupt and an unreadable chunk are different results on the wire."""

from __future__ import annotations

import pytest
from twisted.internet.defer import fail
from twisted.internet.task import Clock

from dynamo.errors import Corrupt, MissingChunks, NotReady, PeerProtocolError, StorageFault
from dynamo.kernel.wire.protocol import REDUNDANCY_REPORTS
from dynamo.kernel.wire.request_signing import Signer
from tests.kernel.peers.test_chunk_batches import Peer
from tests.support.messages import Loner, dial


@pytest.mark.parametrize(
    ("error", "version", "expected"),
    [
        (MissingChunks((b"a",)), REDUNDANCY_REPORTS, MissingChunks),
        (Corrupt("wrong"), REDUNDANCY_REPORTS, Corrupt),
        (StorageFault("Permission denied"), REDUNDANCY_REPORTS, StorageFault),
        (NotReady("The disk hangs."), REDUNDANCY_REPORTS, PeerProtocolError),
        (MissingChunks((b"a",)), REDUNDANCY_REPORTS - 1, MissingChunks),
        (Corrupt("Perhaps an I/O error"), REDUNDANCY_REPORTS - 1, StorageFault),
    ],
)
def test_the_reader_learns_why_it_got_no_chunk(monkeypatch, error, version, expected) -> None:
    peer, me, seen = Peer(), Loner(), list[type]()
    monkeypatch.setattr(peer, "read_chunk", lambda *_: fail(error))
    monkeypatch.setattr(type(me.protocol), "version_of", lambda *_: version)
    far = dial("n2:1", 0, me, http=peer, reactor=Clock(), signer=Signer(()), timeout=1.0)
    far.read_chunk(b"a").addErrback(lambda failure: seen.append(failure.type))
    assert seen == [expected]
