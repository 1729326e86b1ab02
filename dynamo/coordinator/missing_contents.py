"""Fetches the content of versions that replicas have only described."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from twisted.internet.defer import Deferred

from dynamo.asking.poll import Inquiry
from dynamo.asking.timeout_queue import TimeoutQueue
from dynamo.coordinator.requests import QuorumOptions
from dynamo.core.versions.record import Record, Version
from dynamo.errors import QuorumNotMet
from dynamo.interfaces import ClusterView
from dynamo.wire.peer_messages import PeerReply, Read, ReadReply


async def fetch_contents(
    view: ClusterView,
    pace: TimeoutQueue,
    place: tuple[bytes, bytes],
    record: Record,
    copies: Mapping[str, Record],
    terms: QuorumOptions,
    *,
    others: Sequence[str] = (),
    wanted: Callable[[Record], Iterable[Version]] = lambda record: record.versions,
) -> Record:
    """Return the record with the content of its `wanted` versions. Raises `QuorumNotMet`.

    It is the merge of `copies`. The nodes in `others` have sent none, and are asked last. If a
    version was replaced since, the newer one takes its place.
    """

    def ask(name: str) -> Deferred[PeerReply]:
        return view.replica(name).call(Read(*place, True))

    names, until = [*copies, *others], pace.clock.seconds() + terms.timeout
    while lacking := {v.id for v in wanted(record) if v.stripped}:
        names = [n for n in names if n not in copies or _has_any(copies[n], lacking)]
        inquiry = Inquiry(ask, names, 1, pace)
        await inquiry.start(until - pace.clock.seconds())
        if not inquiry.answers:
            why = str(inquiry.error or "no replica could send the file's bytes")
            raise QuorumNotMet("read", 0, 1, why)
        for name, reply in inquiry.answers.items():
            assert isinstance(reply, ReadReply)
            names.remove(name)
            record = record.merge(reply.record, latest=terms.keeps_latest)
    return record.newest() if terms.keeps_latest else record


def _has_any(record: Record, ids: set[str]) -> bool:
    return any(version.id in ids for version in record.versions)
