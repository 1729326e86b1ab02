"""Checks that a trial machine stays apart until the operator acts (I35), and takes a way out."""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random

import attrs

from dynamo.kernel.model.store_meeting import Veto
from dynamo.sim.combined.cluster import DataDirectory, OperatedCluster
from dynamo.sim.combined.durability import DurabilityChecker
from dynamo.sim.combined.ledger import Ledger

CHECK_INTERVAL_S = 0.5
CONSENT_ODDS = 0.6


@attrs.define(eq=False)
class Trial:
    """A machine that has run alone, and was then added with its data directory."""

    host: str
    directory: DataDirectory

    is_configured: bool
    """True if a bucket has a setting. Otherwise the machine may yield as a stand-in."""

    noticed_at: float
    """When the operator first reads the status."""

    has_served: bool = False
    """True if it became ready because its seeds were silent. Either side may then have to wait."""

    has_consent: bool = False


@attrs.define(eq=False)
class CollisionWatch:
    """Only a trial machine may be refused, or a stand-in whose files a merge would harm."""

    cluster: OperatedCluster
    ledger: Ledger
    checks: DurabilityChecker
    trial: Trial | None = None
    _vetoes: dict[frozenset[int], Veto] = attrs.field(factory=dict)

    def start(self) -> None:
        """Check the running hosts now and periodically."""
        self.cluster.world.schedule.callLater(CHECK_INTERVAL_S, self.start)
        if trial := self._find_running_trial():
            trial.has_served |= self.cluster.world.node(trial.host).view.joined
            if trial.is_configured and not trial.has_consent:
                self.checks.record_check("I35", next(self._describe_mixing(trial), ""))
        if message := next(self._describe_wrong_refusals(), ""):
            self.checks.record_check("I35", message)

    def resolve(self) -> bool:
        """Take a way out if a host reports a collision."""
        return self._resolve_trial() or self._resolve_veto()

    def _resolve_veto(self) -> bool:
        """Let a stand-in join, with the settings of the established store."""
        cluster = self.cluster
        trial_host = self.trial.host if self.trial else ""
        for host, other, address in self._list_refusals():
            if self._find_veto(host, address) and trial_host not in (host, other):
                kept = other if cluster.directory_of(other).is_established else host
                consent = {"keep": kept, "address": address}
                return cluster.request(host, "POST", "/v1/cluster/merge", consent).status == 202
        return False

    def _resolve_trial(self) -> bool:
        cluster = self.cluster
        trial = self._find_running_trial()
        if not trial or cluster.world.elapsed() < trial.noticed_at:
            return False
        if trial.directory.is_established:
            return False
        rng = Random(f"{cluster.world.seed}:collision")
        prefers_consent = rng.random() < CONSENT_ODDS
        hosts = cluster.active_hosts()
        for host in [trial.host, *hosts] if rng.random() < 0.5 else [*hosts, trial.host]:
            for other, address in self._read_collisions(host):
                kept = other if host == trial.host else host
                if trial.host not in (host, other) or kept not in hosts:
                    continue
                if not prefers_consent and self._is_dispensable(trial):
                    self._empty(trial)
                    return True
                trial.has_consent = True  # A request that fails may still take effect.
                consent = {"keep": kept, "address": address}
                return cluster.request(host, "POST", "/v1/cluster/merge", consent).status == 202
        return False

    def _find_running_trial(self) -> Trial | None:
        trial = self.trial
        if trial is None or trial.host not in self.cluster.world.running():
            return None
        return trial if self.cluster.directory_of(trial.host) is trial.directory else None

    def _read_collisions(self, host: str) -> Iterator[tuple[str, str]]:
        """Yield the name and address of each node whose store a host reports."""
        for problem in self.cluster.get_json(host, "/v1/problems").get("problems", ()):
            match = re.search(r"The store of (\S+) \((\S+)\) collides", problem["says"])
            if match and problem["code"] == "store_collision":
                yield match[1], match[2]

    def _is_dispensable(self, trial: Trial) -> bool:
        """Return True if no client has stored a file on the machine, and no node has joined it."""
        if self._find_running_trial() is None:
            return False
        drives = {trial.host: self.cluster.drives[trial.host]}
        (drive,) = self.checks.inspector.intact_contents(drives)
        layout = self.cluster.world.node(trial.host).view.layout
        return not drive.writes and layout.names() == (trial.host,)

    def _empty(self, trial: Trial) -> None:
        """Erase the machine. This is no fault, so it excuses nothing."""
        cluster = self.cluster
        cluster.world.trace.add("operator", f"empties the trial machine {trial.host}")
        cluster.kill(trial.host)
        drive = cluster.drives[trial.host]
        drive.wipe()
        cluster.directories[drive] = DataDirectory()
        self.ledger.trial_rules.clear()

    def _describe_mixing(self, trial: Trial) -> Iterator[str]:
        trial_changes = self._list_changes(trial.host)
        for host in self.cluster.active_hosts():
            if host != trial.host and (shared := trial_changes & self._list_changes(host)):
                name, _ = min(shared)
                yield f"{host} and the trial machine {trial.host} share {name!r} without consent."

    def _list_changes(self, host: str) -> set[tuple[str, int]]:
        """Return the name and timestamp of each bucket, key and setting that a host has."""
        table = self.cluster.world.node(host).kernel.storage.buckets
        return {
            (state.name, stamp)
            for state in table.scan(self.cluster.drives[host].view())
            for stamp in (state.made, state.stamp, *(d.stamp for d in state.properties.documents))
            if stamp
        }

    def _list_refusals(self) -> Iterator[tuple[str, str, str]]:
        """Yield each running host that refuses another, with the name and address of that one."""
        views = {host: self.cluster.world.node(host).view for host in self.cluster.running_hosts()}
        for view in views.values():
            for lineage, veto in view.meetings.vetoes.items():
                self._vetoes[frozenset((lineage, view.layout.lineage))] = veto
        hosts = {view.gossip.swim.me.address: host for host, view in views.items()}
        for host, view in views.items():
            yield from ((host, hosts[a], a) for a in view.meetings.list_refused() if a in hosts)

    def _find_veto(self, host: str, address: str) -> Veto | None:
        """Return any member's veto between two stores. Others may lack the grounds to merge."""
        view = self.cluster.world.node(host).view
        lineages = {view.layout.lineage, view.meetings.by_address[address].lineage}
        return self._vetoes.get(frozenset(lineages))

    def _describe_wrong_refusals(self) -> Iterator[str]:
        for host, other, address in self._list_refusals():
            view = self.cluster.world.node(host).view
            if veto := self._find_veto(host, address):
                if not (view.meetings.access.requires_keys or "lifecycle" in veto.text):
                    yield f"{host} refuses {other}, although access is open: {veto.text}"
                meeting = view.meetings.by_address[address]
                is_own = meeting.collisions == veto.text
                if is_own and meeting.must_wait and veto.yielding_lineage == meeting.lineage:
                    yield f"{host} has stopped serving for its stand-in {other}."
            elif self.trial is None:
                yield f"{host} refuses {other}, although no trial machine was added."
            elif self._is_held_by_newcomer(host, self.trial):
                yield f"{host} has stopped serving: {view.meetings.hold_reason}"
            elif view.joined and self._serves_and_refuses(other, host):
                yield f"{host} and {other} refuse each other, but both serve."

    def _is_held_by_newcomer(self, host: str, trial: Trial) -> bool:
        is_held = bool(self.cluster.world.node(host).view.meetings.hold_reason)
        is_established = host != trial.host and self.cluster.directory_of(host).is_established
        return is_held and is_established and not trial.has_served

    def _serves_and_refuses(self, host: str, other: str) -> bool:
        world = self.cluster.world
        view = world.node(host).view
        address = world.node(other).view.gossip.swim.me.address
        return view.joined and address in view.meetings.list_refused()
