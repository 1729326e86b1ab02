"""Aggregates the members' transfer reports into the progress of a ring change."""

from collections.abc import Mapping

import attrs

from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import hosts_of, members_by_host
from dynamo.kernel.interfaces import RingChangeStatus
from dynamo.kernel.ring.layout.data_requirements import TASK_PAUSED_MESSAGE, TransferReport


def change_progress(kernel: Kernel) -> RingChangeStatus:
    """Return the progress of the ring change, from the last reports of healthy members."""
    view = kernel.cluster.view
    peer_reports = {
        info.name: info.moved for info in view.peers.hello_responses() if view.is_healthy(info.name)
    }
    reports = {view.name: kernel.background.transfer_report(), **peer_reports}
    status = merge_transfer_reports(reports)
    transfer = kernel.background.transfer
    gains = transfer.count_gains()
    paused_members = [
        name
        for name, report in sorted(reports.items())
        if TASK_PAUSED_MESSAGE in report.why and not transfer.is_member_ready(name)
    ]
    return attrs.evolve(
        status,
        partitions_left=sum(
            transfer.count_partitions_left(name, reports.get(name, TransferReport()).progress)
            for name in gains
        ),
        partitions_total=sum(gains.values()),
        seconds_left=None if paused_members else status.seconds_left,
        paused_by_operator=tuple(hosts_of(paused_members)),
    )


def merge_transfer_reports(reports: Mapping[str, TransferReport]) -> RingChangeStatus:
    """Combine transfer reports. For each blocked host, only the longest reason is kept."""
    all_reports = list(reports.values())
    blocked_hosts = members_by_host(name for name, report in reports.items() if report.why)
    progresses = [report.progress for report in all_reports if report.progress is not None]
    drains = [report.drain for report in all_reports if report.drain is not None]
    estimates = [progress.seconds_left for progress in progresses]
    estimates += [drain.seconds_left for drain in drains]
    return RingChangeStatus(
        waits_for=tuple(
            max((reports[name].why for name in names), key=len) for names in blocked_hosts.values()
        ),
        transfers=tuple(move for report in all_reports for move in report.moves),
        bytes=sum(progress.bytes for progress in progresses),
        seconds_left=max((seconds for seconds in estimates if seconds is not None), default=None),
        records_verified=sum(drain.records_verified for drain in drains),
        records_left=sum(drain.records_left for drain in drains),
        restart_reason=max((drain.restart_reason for drain in drains), default=""),
        work_done=sum(report.work_done for report in all_reports),
        paused=tuple(hosts_of(sorted(name for name in reports if reports[name].is_paused))),
    )
