"""The self-check of a node, which finds its problems.

Every few seconds it examines the disk, the clocks, the peers and the background tasks. It logs when
a problem begins and when it is over. `GET /v1/problems`, `/readyz` and the metrics do not wait for
the next check, but run one at once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from dynamo import __version__
from dynamo.config import Config
from dynamo.http.certificates import FileCertificate, IssuedCertificate
from dynamo.kernel.assembly.background import BackgroundTasks
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.events import Tell
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import by_host, host_of, spoken_process
from dynamo.kernel.interfaces import RingChangeStatus
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES, Disk
from dynamo.log import make_logger, write_error
from dynamo.ops.background_api import adopt_pauses
from dynamo.ops.metrics.gauges import look_at_members, transfer_gauges
from dynamo.ops.problems.notices import problem_began, problem_ended
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.disk_rules import disk_problems
from dynamo.ops.problems.rules.snapshot import (
    WORSE_FORMS,
    CertificateUse,
    DiskState,
    Neighbour,
    Partitions,
    Problem,
    Snapshot,
)
from dynamo.ops.processes import Processes
from dynamo.ops.room.rules import DAY_S, seconds_until_full
from dynamo.ops.room.store import usable_bytes
from dynamo.ops.room.watch import RoomWatch
from dynamo.runtime import stalls
from dynamo.runtime.stalls import timed
from dynamo.text.phrases import spoken_names

LOOK_S = 5.0
"""Seconds from one check to the next."""

HANGS_S = 10.0
"""If the disk does not answer for so many seconds, it counts as hanging."""

WAITS_S = 60.0
"""Seconds for which a ring change or the removal of tombstones must wait before it is reported."""

UNREACHED_S = 2.5
"""Seconds for which a member must have complained about this node's port before it is reported."""

UDP_BLOCKED_S = 10.0
"""Seconds for which a member must have answered over TCP alone before that is reported."""

log = make_logger()


class ProblemSource(Protocol):
    """The seam for the problems of a feature. `DeliveryService` has some."""

    def problems(self) -> Iterable[Problem]:
        """Return the present problems, without waiting."""


@attrs.define(eq=False)
class SelfCheck:
    """The self-check of one node. `clock` is the reactor."""

    config: Config
    identity: NodeIdentity
    defaults: Defaults
    view: Membership
    disk: Disk
    background: BackgroundTasks
    clock: Any
    tell: Tell
    """Tells people that a problem began or ended."""

    asks_for_keys: bool
    """True if clients of this node need an access key."""

    certificates: Mapping[CertificateUse, FileCertificate | IssuedCertificate]
    """The certificates that this node shows and that end one day."""

    room: RoomWatch
    processes: Processes
    features: Sequence[ProblemSource] = ()

    on_look: Callable[[Problem | None], None] = attrs.field(default=lambda why: None, kw_only=True)
    """Called after each regular check with what `why_not_ready` would return."""

    is_stopping: bool = attrs.field(default=False, init=False)
    """True if the node was told to stop, and load balancers should send it no more clients."""

    _since: dict[tuple[str, str], tuple[float, float]] = attrs.field(factory=dict)
    """Times when each problem was first seen, by the wall clock and by the monotonic clock."""

    _told: dict[tuple[str, str], tuple[Problem, float]] = attrs.field(factory=dict)
    """The problems that people were told of and that are not over, with the time when they
    began."""

    _away: dict[str, float] = attrs.field(factory=dict)
    """Since when each member that is down has been down."""

    _waits: dict[str, float] = attrs.field(factory=dict)
    """Since when each kind of work has been waiting."""

    _asked_disk: float | None = None
    """Time when the disk check began that has not ended yet."""

    _timer: IDelayedCall | None = None
    _has_adopted_pauses: bool = False

    _was_whole: bool = False
    """True once all processes of this host that the ring has were up together."""

    def start(self) -> None:
        """Begin to check regularly."""
        self._timer = self.clock.callLater(LOOK_S, self._look)

    def stop(self) -> None:
        """Check no more."""
        self.room.stop()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def problems(self) -> list[tuple[Problem, float]]:
        """Return the present problems, the worst first. Each comes with the time when it was first
        seen, in seconds since the epoch."""
        found = find_problems(
            self.snapshot(), (p for each in self.features for p in each.problems())
        )
        keys = [(problem.code, problem.about) for problem in found]
        now = (self.identity.wall_clock(), self.clock.seconds())
        self._since = {key: self._since.get(key, now) for key in keys}
        return [(problem, self._since[key][0]) for problem, key in zip(found, keys, strict=True)]

    def partitions(self) -> Partitions:
        """Return how many partitions have all copies within reach, fewer, or too few to be read."""
        return look_at_members(self.view, self.defaults).partitions

    def why_not_ready(self) -> Problem | None:
        """Return the worst problem that keeps this node from serving, or None if it is ready."""
        return next((problem for problem, _ in self.problems() if problem.stops), None)

    def why_host_not_ready(self) -> Problem | None:
        """Return the same for the whole host, whose start lasts until all its processes are up.

        Operators wait for that before they stop the next node. A process that ends later is
        started again, and is no reason to take the host out of a load balancer.
        """
        if self.is_stopping:
            says = "This node was told to stop. It still serves while its clients move to others."
            return Problem("stopping", "note", host_of(self.view.name), says, "", stops=True)
        why = self.why_not_ready()
        if why is None and (absent := self._awaited_processes()):
            says = f"This node still waits for {spoken_names(map(spoken_process, absent))}."
            return Problem("process_away", "warn", host_of(self.view.name), says, "", stops=True)
        return why

    def _awaited_processes(self) -> list[str]:
        view = self.view
        if self._was_whole or not view.joined:
            return []
        known = view.peers.by_name
        others = (name for name in view.ring.members_of(host_of(view.name)) if name != view.name)
        absent = [n for n in others if n not in known or not known[n].health.is_greeted]
        self._was_whole = not absent
        return absent

    def readings(self) -> Iterable[Gauge]:
        """Yield the metrics of problems, disk faults, long turns and moving data."""
        background = self.background
        yield from transfer_gauges(
            background.disk_recovery,
            background.transfer,
            background.cleanup,
            background.hinted_handoff,
        )
        yield from self.room.readings()
        found = Counter((problem.code, problem.severity) for problem, _ in self.problems())
        yield Gauge("problems", found, ("code", "severity"))
        turns = {(name,): n for name, n in stalls.watch.counts.items()}
        yield Gauge("long_turns", turns, ("name",), counter=True)
        faults = {(part,): self.disk.health.faults[part] for part in ("check", "chunks", "store")}
        yield Gauge("disk_faults", faults, ("part",), counter=True)
        if self.certificates:
            ends = {(use,): int(shown.expires) for use, shown in self.certificates.items()}
            yield Gauge("certificate_end_seconds", ends, ("for",))

    def underway(self) -> RingChangeStatus:
        """Return how far a change of the ring is, from the reports of all members."""
        others = {info.name: info.moved for info in self.view.peers.infos()}
        return underway({self.view.name: self.background.moving(), **others})

    def snapshot(self) -> Snapshot:
        """Return the present state of this node and its peers, from which problems are derived."""
        config, runner = self.config, self.background.runner
        reap, listen = self.background.tombstone_collector, config.listen
        open_at = "" if listen.cluster.is_loopback else str(listen.cluster)
        tombstones_wait = self._lasting("tombstones", reap.waits_for)
        copy_counts = self.view.copy_counts()
        return attrs.evolve(
            look_at_members(self.view, self.defaults),
            process=config.node.process + 1 if config.node.processes > 1 else 0,
            unused_processes=self.view.why_fewer_processes(),
            api=str(self.identity.config.advertise.api),
            has_tls="clients" in self.certificates,
            neighbours=tuple(self._neighbours()),
            disk=self._disk_state(),
            paused=runner.paused,
            change_waits=tuple(self._change_waits()),
            change_needs=tuple(self.view.layouts.missing_members()),
            address=str(config.advertise.cluster),
            unreached_by=tuple(self.view.own.complainers(UNREACHED_S)),
            copies_least=min(copy_counts, default=0),
            copies_most=max(copy_counts, default=0),
            tombstones=reap.pending() if tombstones_wait else 0,
            tombstones_wait=tombstones_wait,
            log_fault=write_error(),
            flooded_at=str(listen.cluster) if self.view.gossip.is_flooded else "",
            releases=self._releases(),
            crowded=self._crowded(),
            open_at="" if config.cluster.secrets else open_at,
            # If the operator wrote `access: open`, the log and /v1/cluster warn of it.
            open_to_clients=config.is_exposed and config.access is None and not self.asks_for_keys,
            certificates_end_s={
                use: shown.expires - self.identity.wall_clock()
                for use, shown in self.certificates.items()
            },
        )

    @timed
    def _look(self) -> None:
        self._timer = self.clock.callLater(LOOK_S, self._look)
        self.identity.traffic()  # It needs regular readings.
        self.room.look()
        self._adopt_pauses()
        self._awaited_processes()  # It notes the end of the start, also if nobody asks.
        self.view.gossip.count_lost_datagrams()
        if self._asked_disk is None:
            self._asked_disk = self.clock.seconds()
            self.disk.check().addCallback(self._disk_answered)
        problems = {(problem.code, problem.about): problem for problem, _ in self.problems()}
        disk = Snapshot(name=self.view.name, disk=self._disk_state())
        self.view.is_disk_failing = any(problem.stops for problem in disk_problems(disk))
        # Less serious problems are logged only if the next check still finds them.
        lasting = self.clock.seconds() - LOOK_S
        found = {
            key: problem
            for key, problem in problems.items()
            if problem.severity == "bad" or self._since[key][1] <= lasting or key in self._told
        }
        codes, me = {code for code, _ in found}, host_of(self.view.name)
        told = {
            key: (problem, self._told[key][1] if key in self._told else self._since[key][1])
            for key, problem in found.items()
        }
        for key, problem in found.items():
            if key not in self._told:
                self.tell(problem_began(problem, me))
        for key, (problem, since) in self._told.items():
            if key not in found and codes & WORSE_FORMS.get(problem.code, frozenset()):
                told[key] = problem, since  # It is not over, but has become worse.
            elif key not in found:
                self.tell(problem_ended(problem, me, self.clock.seconds() - since))
        self._told = told
        self.on_look(next((problem for problem in problems.values() if problem.stops), None))

    def _adopt_pauses(self) -> None:
        if self.view.joined and not self._has_adopted_pauses:
            self._has_adopted_pauses = True
            Deferred.fromCoroutine(adopt_pauses(self.background.runner, self.processes)).addErrback(
                lambda failure: log.failure("The pauses of this node were not read", failure)
            )

    def _disk_answered(self, _: None) -> None:
        self._asked_disk = None

    def _disk_state(self) -> DiskState:
        health, corruption_repair = self.disk.health, self.background.corruption_repair
        waited = 0.0 if self._asked_disk is None else self.clock.seconds() - self._asked_disk
        space, pace, node = health.space, self.room.store.pace, self.identity.config.node
        free = usable_bytes(space) if space else 0
        return DiskState(
            where=str(node.data_dir),
            faults=health.failing,
            silent_s=waited if waited >= HANGS_S else 0.0,
            full=health.full,
            full_in_s=seconds_until_full(free, pace.bytes_per_day) if pace else None,
            pace_known_s=pace.known_s if pace else 0.0,
            size=max(space.size - RESERVE_BYTES, 0) if space else 0,
            free=free,
            stored=self.identity.records.totals()[1] * node.processes if space else 0,
            restored=health.restored,
            damaged=corruption_repair.progress()[1],
            lost=corruption_repair.unrecoverable_count,
            set_aside=health.set_aside,
            limit=health.limit,
        )

    def _neighbours(self) -> Iterable[Neighbour]:
        now, wall = self.clock.seconds(), self.identity.wall_clock()
        layout = self.view.layout
        keeps = {hello.name: hello.hints for hello in self.view.peers.infos()}
        keeps[self.view.name] = self.identity.records.hints.counts
        blocked, died = self.view.members_without_udp(), self.view.notices.died
        for name, known in sorted(self.view.peers.by_name.items()):
            if known.is_running or not layout.knows(name):
                self._away.pop(name, None)
                away_s = 0.0
            else:
                # It must be above 0 from the start, because 0 means that the member is up.
                away_s = max(now - self._away.setdefault(name, now), 0.001)
            keepers = [who for who, hints in keeps.items() if hints.get(name)] if away_s else []
            refill = known.info.refill if known.info is not None and known.is_running else None
            yield Neighbour(
                name=name,
                liveness=str(known.member.liveness.word),
                away_s=away_s,
                kept=sum(keeps[who][name] for who in keepers),
                keepers=tuple(sorted(keepers)),
                mismatch=self._mismatch(known) if known.is_running else "",
                clock_ahead_s=known.clock_ahead(wall, now) if known.is_running else 0.0,
                refilling=refill.partitions_left if refill is not None else 0,
                zone=known.member.zone,
                died_s=now - died[name] if name in died else None,
                undelivered=self._undelivered(name, known, now),
                udp_blocked=self._is_udp_blocked(known, blocked),
                address=known.member.address,
                tcp_blocked=self._is_tcp_blocked(known),
                is_of_other_family=self.view.gossip.is_of_other_family(known.member.address),
                is_removed=name in layout.removed,
            )

    def _is_tcp_blocked(self, known: PeerState) -> bool:
        """Return True if a member is silent over TCP, and has sent gossip since."""
        if known.member.liveness is not Liveness.ALIVE or known.failing_since is None:
            return False
        return self.view.gossip.heard.get(known.member.name, 0.0) > known.failing_since

    def _is_udp_blocked(self, known: PeerState, blocked: Container[str]) -> bool:
        """Return True if a member has long answered over TCP only, and neither side is flooded."""
        name = known.member.name
        floods = self.view.gossip.is_flooded or (known.info is not None and known.info.flooded)
        why = name if name in blocked and not floods else ""
        return self._lasting(f"UDP to {name}", why, UDP_BLOCKED_S) != ""

    def _undelivered(self, name: str, known: PeerState, now: float) -> int:
        """Return how many hints on this node a member should have received, because it is up."""
        handoff, what = self.background.hinted_handoff, f"hints for {name}"
        count = self.identity.records.hints.counts.get(name, 0)
        if not count or not known.is_running:
            self._waits.pop(what, None)
            return 0
        since = max(self._waits.setdefault(what, now), handoff.delivered_at.get(name, 0.0))
        return count if now - since >= WAITS_S else handoff.undeliverable().get(name, 0)

    def _releases(self) -> dict[str, tuple[str, ...]]:
        """Return the nodes that run each release, if they have differed for over a day."""
        found: dict[str, list[str]] = {__version__: [self.view.name]}
        for known in self.view.peers.by_name.values():
            if known.is_running and known.info is not None:
                found.setdefault(known.info.version, []).append(known.member.name)
        mixed = self._lasting("releases", "mixed" if len(found) > 1 else "", DAY_S)
        return {release: tuple(names) for release, names in found.items()} if mixed else {}

    def _crowded(self) -> dict[str, int]:
        """Return the names of files with many concurrent versions, and how many they have."""
        buckets = self.identity.buckets.by_id
        return {
            f"{buckets[bucket_id].name}/{key.decode()}": count
            for (bucket_id, key), count in self.identity.records.crowded.items()
            if bucket_id in buckets
        }

    def _mismatch(self, known: PeerState) -> str:
        copies, mine = known.info.copies if known.info else 0, self.identity.config.replication.n
        if known.problem or copies in (0, mine):
            return known.problem
        return (
            f"has replication.n {copies} and this node has {mine}, so they disagree on where "
            "copies are stored"
        )

    def _change_waits(self) -> Iterable[str]:
        if self.view.layout.stage == "steady":
            self._waits.pop("change", None)
            return ()
        layouts = self.view.layouts
        is_blocked, whys = bool(layouts.missing_members()), layouts.waits_for()
        why = " ".join(dict.fromkeys(whys if is_blocked else (*whys, *self.underway().waits_for)))
        return filter(None, (self._lasting("change", why, LOOK_S if is_blocked else WAITS_S),))

    def _lasting(self, what: str, why: str, seconds: float = WAITS_S) -> str:
        """Return the reason why `what` waits, or "" until it has waited for so many seconds."""
        if not why:
            self._waits.pop(what, None)
            return ""
        now = self.clock.seconds()
        return why if now - self._waits.setdefault(what, now) >= seconds else ""


def underway(reports: Mapping[str, TransferReport]) -> RingChangeStatus:
    """Return how far a change of the ring is, from the report of each member.

    Of the processes of a host that wait, the first one speaks for all.
    """
    all_moved = list(reports.values())
    waiting = by_host(name for name, moved in reports.items() if moved.why)
    known = [moved.progress for moved in all_moved if moved.progress is not None]
    seconds = [p.seconds_left for p in known if p.seconds_left is not None]
    return RingChangeStatus(
        waits_for=tuple(reports[names[0]].why for names in waiting.values()),
        transfers=tuple(move for moved in all_moved for move in moved.moves),
        partitions_left=sum(progress.partitions_left for progress in known),
        bytes=sum(progress.bytes for progress in known),
        seconds_left=max(seconds) if seconds else None,
    )
