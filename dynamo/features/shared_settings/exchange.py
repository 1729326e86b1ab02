"""Fetches the other members' settings.

Settings change only with a restart, so each process of a peer is normally asked once.
"""

from typing import Any

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.features.shared_settings.messages import SettingsRead, SettingsReport
from dynamo.features.shared_settings.reports import SettingsReporter
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.replica.fan_out import query_members
from dynamo.runtime.repeater import Repeater

TIMEOUT_S = 2.0
CONCURRENCY = 32
"""The most members that are asked concurrently."""

RETRY_S = 1.0
"""The pause before a member is asked again that is joining, or has not responded."""

RECHECK_S = 30.0
"""The age at which a differing report is fetched again. Rotating a secret changes its digests."""

_ProcessId = tuple[str, int]
"""A member's boot id and incarnation. A quick restart causes no handshake, but changes these."""


@attrs.frozen
class _FetchedReport:
    report: SettingsReport
    process: _ProcessId
    fetched_at: float


@attrs.define(eq=False, repr=False)
class SettingsExchange:
    """Holds the reports of the other hosts, which their primary processes supply."""

    reporter: SettingsReporter
    view: Membership
    clock: IReactorTime

    _reports: dict[str, _FetchedReport] = attrs.field(factory=dict)
    _boots: dict[str, str] = attrs.field(factory=dict)
    """The boot id in each member's last request."""

    _fetcher: Repeater = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._fetcher = Repeater(self.clock, self._fetch)

    def start(self) -> None:
        self.view.watch_members(lambda name, liveness: self.refresh())

    def stop(self) -> None:
        self._fetcher.stop()

    def refresh(self) -> None:
        """Fetch missing and outdated reports in the background."""
        self._fetcher.wake()

    def handle_read(self, request: SettingsRead) -> Deferred[SettingsReport]:
        if request.sender in self.view.peers.by_name:
            self._boots[request.sender] = request.boot
            self.refresh()
        return succeed(self.reporter.build())

    def list_live_primaries(self) -> dict[str, PeerState]:
        """Return the primary processes of the other hosts that are up and compatible."""
        own_host = host_of(self.view.name)
        return {
            name: peer
            for name, peer in self.view.peers.by_name.items()
            if is_first(name)
            and name != own_host
            and peer.health.receives_requests
            and not peer.problem
        }

    def report_of(self, peer: PeerState) -> SettingsReport | None:
        """Return a host's last report, or None."""
        fetched = self._reports.get(peer.member.name)
        return fetched.report if fetched is not None and peer.health.has_handshake else None

    def collect_values(self) -> dict[str, dict[str, Any]]:
        """Return the reported values by host, this one's included."""
        own_values = self.reporter.build().values
        reports = {name: self.report_of(peer) for name, peer in self.list_live_primaries().items()}
        values = {name: report.values for name, report in reports.items() if report is not None}
        return values | {host_of(self.view.name): own_values}

    def _process_of(self, peer: PeerState) -> _ProcessId:
        boot = "" if peer.info is None else peer.info.boot
        return self._boots.get(peer.member.name, boot), peer.member.incarnation

    def _needs_fetch(self, peer: PeerState, own_values: dict[str, Any]) -> bool:
        fetched = self._reports.get(peer.member.name)
        if fetched is None or fetched.process != self._process_of(peer):
            return True
        age_s: float = self.clock.seconds() - fetched.fetched_at
        if not fetched.report.is_complete:
            return age_s >= RETRY_S
        return age_s >= RECHECK_S and fetched.report.values != own_values

    def _list_peers_to_fetch(self) -> list[PeerState]:
        own_values = self.reporter.build().values
        peers = (
            peer
            for _, peer in sorted(self.list_live_primaries().items())
            if peer.health.has_handshake
        )
        return [peer for peer in peers if self._needs_fetch(peer, own_values)]

    async def _fetch(self) -> float | None:
        due_peers = self._list_peers_to_fetch()
        for start in range(0, len(due_peers), CONCURRENCY):
            await self._fetch_from(due_peers[start : start + CONCURRENCY])
        known_peers = self.view.peers.by_name
        self._reports = {
            name: report for name, report in self._reports.items() if name in known_peers
        }
        self._boots = {name: boot for name, boot in self._boots.items() if name in known_peers}
        reports = filter(None, map(self.report_of, self.list_live_primaries().values()))
        is_done = all(report.is_complete for report in reports) and not self._list_peers_to_fetch()
        return None if is_done else RETRY_S

    async def _fetch_from(self, peers: list[PeerState]) -> None:
        view = self.view
        processes = {peer.member.name: self._process_of(peer) for peer in peers}
        request = SettingsRead(view.name, view.identity.boot)
        reports, _ = await query_members(view, self.clock, list(processes), request, TIMEOUT_S)
        for name, report in reports.items():
            self._reports[name] = _FetchedReport(report, processes[name], self.clock.seconds())
