"""Both ends of the requests between nodes, for tests without a cluster."""

from typing import Any

import attrs

from dynamo.kernel.peers.api import PeerApi
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.peers.treq_client import PeerClient
from dynamo.kernel.replica.fences import RequestFenceTable
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.request_signing import Signer
from dynamo.node.messages import PEER_MESSAGES


def decode_ops(data: bytes) -> list[PeerRequest]:
    return PEER_MESSAGES.requests.decode(data)[1]


def decode_replies(data: bytes) -> list[PeerReply]:
    return PEER_MESSAGES.replies.decode(data)[1]


class SameRelease:
    """The versions of members that all run this release."""

    def version_of(self, name: str) -> int:
        return SPEAKS[1]

    def is_refused(self, name: str) -> bool:
        return False


@attrs.define(slots=False)
class Loner:
    """A `LocalMember` that knows no other. `outcomes` says for each request if it was answered."""

    layout: Layout = NONE
    min_layout: int = 0
    protocol: SameRelease = attrs.field(factory=SameRelease)
    outcomes: list[bool] = attrs.field(factory=list)

    def origin(self) -> None: ...

    def merge_blocker(self, origin: object) -> str:
        return ""

    def record_origin(self, origin: object) -> None: ...

    def refusal_reason(self, origin: object, *, has_records: bool, reaches_outdated: bool) -> str:
        return ""

    def silence_grace_s(self) -> float:
        return 0.0

    def report_request(self, name: str, ok: bool, address: str = "") -> None:
        self.outcomes.append(ok)


def peer_api(local: Any, signer: Signer | None = None, now: float = 0.0, me: Any = None) -> PeerApi:
    """Return the routes for peers of a node whose wall clock stands at `now`."""
    signer, me = signer or Signer(()), me or Loner()
    return PeerApi(local, me, signer, lambda: now, PEER_MESSAGES, RequestFenceTable())


def dial(address: str, now: float, me: Any = None, **shared: Any) -> Any:
    """Return the peer "n2" at an address. `shared` are arguments of `PeerClient`."""
    client = PeerClient(wall_clock=lambda: now, messages=PEER_MESSAGES, **shared)
    return RemoteReplica(client, me or Loner(), "n2", address)
