"""Keeps a new node that leaves `access` unset from opening a cluster that requires keys.

Such a node is built open. Its requests wait while a member that it has met may require keys. If one
does, the node records that (`dynamo.config.inherited_access`), and restarts with keys.

A node that has bootstrapped a cluster alone stays open when others join it. But it may turn out to
replace a member of another cluster, so it decides for good only once it has company.
"""

from collections.abc import Awaitable, Iterator, Mapping
from functools import partial
from typing import Literal

from twisted.internet.task import deferLater

from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.restart_request import request_restart
from dynamo.errors import NotReady
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.http.request import Request
from dynamo.kernel.hosts import host_of, hosts_of, is_first
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.log import make_logger
from dynamo.ops.problems.rules.snapshot import Problem, Remedy
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.worker_threads import Executor

WAIT_S = 5.0
"""How long a request waits for the decision."""

POLL_S = 0.02
"""The interval at which a waiting request checks for it."""

RETRY_S = 1.0

Verdict = Literal["keys", "wait", "open for now", "open"]

_SET_ACCESS = Remedy("If this persists, set `access` as on the other nodes, and restart this one.")

log = make_logger()


class UndecidedAccessGate:
    """Implements `dynamo.http.gate.Gate` and `ProblemSource` for an undecided node.

    `own_birth` identifies the cluster that the node has bootstrapped alone, or is 0.
    """

    def __init__(
        self,
        exchange: SettingsExchange,
        markers: AccessMarkerFiles,
        own_birth: int,
        in_thread: Executor,
    ) -> None:
        self._exchange = exchange
        self._view = exchange.view
        self._markers = markers
        self._own_birth = own_birth
        self._in_thread = in_thread
        self._decision: Verdict | None = None
        self._has_own_credentials = False
        """True if the node had keys before it met any member."""
        self._fault = ""
        self._decider = Repeater(exchange.clock, self._decide_access_mode)
        exchange.reporter.is_access_known = bool(own_birth)

    def start(self) -> None:
        self._exchange.watchers.append(self._decider.wake)
        self._view.watch_ring(self._decider.wake)
        self._decider.wake()

    def stop(self) -> None:
        self._decider.stop()

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        if self._decision == "open" or request.description.needs in ("nothing", "greeting"):
            return None
        return self._wait_until_open() if self._is_closed() else None

    async def _wait_until_open(self) -> None:
        clock = self._exchange.clock
        deadline = clock.seconds() + WAIT_S
        while self._is_closed():
            if reason := self._view.readiness.stop_reason:
                raise NotReady(reason)
            if self._decision == "keys" or clock.seconds() >= deadline:
                raise NotReady(f"{self._describe_state()} Try again shortly.")
            await deferLater(clock, POLL_S)

    def problems(self) -> Iterator[Problem]:
        # A node that has bootstrapped its cluster stays ready while it meets a new member.
        is_settled = self._is_in_own_cluster() or not self._view.joined
        if self._decision == "keys" or (not is_settled and self._is_closed()):
            name = host_of(self._view.name)
            effect = f"{name} serves no clients meanwhile. {self._fault}".strip()
            state = self._describe_state()
            yield Problem("access_undecided", "warn", name, state, effect, (_SET_ACCESS,), True)

    def _describe_state(self) -> str:
        if self._decision == "keys":
            return "This new node is restarting, because its cluster requires access keys."
        return "This new node waits for a member to report whether clients need access keys."

    def _is_closed(self) -> bool:
        return (self._decision or self._evaluate_peers()) in ("keys", "wait")

    def _is_in_own_cluster(self) -> bool:
        return 0 != self._own_birth == self._view.layout.birth

    def _has_credentials(self) -> bool:
        """Return True if the cluster has had keys or an admin token, as each with `keys` has."""
        keys = self._exchange.reporter.access.keys
        return bool(keys.table.keys or keys.table.first_key or keys.has_admin_token)

    def _evaluate_peers(self) -> Verdict:
        """Return what follows from the members that this node has met so far."""
        peers = self._exchange.list_live_primaries()
        if not self._view.peers.by_name:
            self._has_own_credentials = self._has_credentials()
        modes = {
            name: self._access_mode_of(peer)
            for name, peer in peers.items()
            if self._is_relevant(peer)
        }
        if "keys" in modes.values():
            # Meeting another cluster does not mean that this node will join it.
            return "wait" if self._is_in_own_cluster() else "keys"
        if None in modes.values():
            return "wait"
        if self._is_in_own_cluster():
            return "open"
        other_hosts = set(hosts_of(self._view.layout.names())) - {host_of(self._view.name)}
        if self._view.joined and ("open" in modes.values() or other_hosts <= modes.keys()):
            return "open"
        # Members that are down, or other new nodes, may have supplied the keys. A refused member
        # supplies neither its keys nor a report.
        may_require_keys = self._has_credentials() or any(
            map(self._view.protocol.is_refused, self._view.peers.by_name)
        )
        return "wait" if may_require_keys and "open" not in modes.values() else "open for now"

    def _is_relevant(self, peer: PeerState) -> bool:
        """Return True if a member may belong to a cluster whose data this node could serve."""
        info = peer.info if peer.health.has_handshake else None
        if not self._is_in_own_cluster():
            return info is not None or not peer.failure or self._has_credentials()
        if self._view.layout.has_member(peer.member.name):
            return False
        if info is None:  # A handshake copies the keys before it ends.
            return self._has_credentials() and not self._has_own_credentials
        return info.birth not in (0, self._own_birth)

    def _access_mode_of(self, peer: PeerState) -> str | None:
        """Return a member's `access`, "" if it is undecided too, or None if that is unknown."""
        report = self._exchange.report_of(peer)
        return None if report is None else report.values.get("access", "")

    async def _decide_access_mode(self) -> float | None:
        if self._decision == "open":
            return None
        verdict = self._decision or self._evaluate_peers()
        try:
            if verdict == "keys":
                await self._restart_with_keys()
                self.stop()
            elif verdict == "open":
                await self._stay_open()
                return None
        except OSError as error:
            self._fault = f"It cannot write {error.filename} ({error.strerror})."
        return RETRY_S

    async def _restart_with_keys(self) -> None:
        if self._decision is None and is_first(self._view.name):
            log.warn(
                "The cluster requires access keys, and this new node does not set `access`. It "
                "restarts, and then requires keys too. Add `access: keys` to its configuration."
            )
        self._decision = "keys"
        await self._in_thread(self._markers.write_keys_marker)
        await self._in_thread(partial(request_restart, self._markers.data_dir))

    async def _stay_open(self) -> None:
        layout = self._view.layout
        self._exchange.reporter.is_access_known = True
        if len(hosts_of(layout.names())) > 1:
            self._decision = "open"
            change = self._markers.delete_undecided
        elif self._own_birth != layout.birth:
            self._own_birth = layout.birth
            change = partial(self._markers.write_undecided, layout.birth)
        else:
            return
        if is_first(self._view.name):
            await self._in_thread(change)
