"""The progress of a change of the ring, from the reports of all members."""

from __future__ import annotations

from collections.abc import Mapping

from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import by_host
from dynamo.kernel.interfaces import RingChangeStatus
from dynamo.kernel.ring.layout.data_requirements import TransferReport


def change_progress(kernel: Kernel) -> RingChangeStatus:
    """Return how far a change of the ring is, as one member has last heard from those up."""
    view = kernel.cluster.view
    others = {info.name: info.moved for info in view.peers.infos() if view.is_healthy(info.name)}
    return underway({view.name: kernel.background.moving(), **others})


def underway(reports: Mapping[str, TransferReport]) -> RingChangeStatus:
    """Return how far a change of the ring is, from the report of each member.

    Of the processes of a host that wait, the one with the most detailed reason speaks for all.
    """
    all_moved = list(reports.values())
    waiting = by_host(name for name, moved in reports.items() if moved.why)
    known = [moved.progress for moved in all_moved if moved.progress is not None]
    seconds = [p.seconds_left for p in known if p.seconds_left is not None]
    return RingChangeStatus(
        waits_for=tuple(
            max((reports[name].why for name in names), key=len) for names in waiting.values()
        ),
        transfers=tuple(move for moved in all_moved for move in moved.moves),
        partitions_left=sum(progress.partitions_left for progress in known),
        bytes=sum(progress.bytes for progress in known),
        seconds_left=max(seconds) if seconds else None,
    )
