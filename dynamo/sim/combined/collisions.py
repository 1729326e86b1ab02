"""Checks which stores stay apart until the operator acts (I35), and takes a way out."""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random

import attrs

from dynamo.kernel.model.store_meeting import Veto
from dynamo.sim.combined.cluster import DataDirectory, OperatedCluster
from dynamo.sim.combined.durability import DurabilityChecker
from dynamo.sim.combined.ledger import Ledger
from dynamo.sim.combined.store_mistakes import MistakeLog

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
    """A store may be refused only for a trial machine, by a veto, or after several mistakes."""

    cluster: OperatedCluster
    ledger: Ledger
    checks: DurabilityChecker
    mistake_log: MistakeLog
    trial: Trial | None = None
    _vetoes: dict[frozenset[int], Veto] = attrs.field(factory=dict)

    def start(self) -> None:
        """Check the running hosts now and periodically."""
        self.cluster.world.schedule.callLater(CHECK_INTERVAL_S, self.start)
        self.mistake_log.observe(self._trial_host)
        if trial := self._find_running_trial():
            trial.has_served |= self.cluster.world.node(trial.host).view.joined
            if trial.is_configured and not trial.has_consent:
                self.checks.record_check("I35", next(self._describe_mixing(trial), ""))
        if message := next(self._describe_wrong_refusals(), ""):
            self.checks.record_check("I35", message)

    def resolve(self) -> bool:
        """Take a way out if a host reports a collision."""
        return self._resolve_trial() or self._resolve_stand_in()

    @property
    def _trial_host(self) -> str:
        return self.trial.host if self.trial else ""

    def _resolve_stand_in(self) -> bool:
        """Merge two stores that may stay apart, if the status advises it."""
        for host, other, address in self._list_refusals():
            is_accepted = self._find_veto(host, address) or self.mistake_log.has_several
            view = self.cluster.world.node(host).view
            # Such a node reports only the fault of its directory.
            has_other_advice = view.admission.is_displaced or view.admission.is_outdated
            if is_accepted and not has_other_advice and self._trial_host not in (host, other):
                return self._read_way_out(host, address) and self._merge(host, other, address)
        return False

    def _read_way_out(self, host: str, address: str) -> bool:
        """Return True if a host that refuses a store advises a merge. It must, if it responds."""
        problems = self.cluster.get_json(host, "/v1/problems").get("problems")
        refusals = {(name, refused) for name, _, refused in self._list_refusals()}
        if problems is None or (host, address) not in refusals:
            return False
        has_way_out = any(
            problem["code"] == "store_collision" and remedy["command"].startswith("dynamo merge")
            for problem in problems
            for remedy in problem["do"]
        )
        message = f"{host} refuses the store at {address}, and names no way out."
        self.checks.record_check("I35", "" if has_way_out else message)
        return has_way_out

    def _merge(self, host: str, other: str, address: str) -> bool:
        """Keep the settings of the established store, and never those of a trial machine."""
        cluster = self.cluster
        trial_hosts = self._list_trial_hosts()
        if self.trial and not trial_hosts.isdisjoint((host, other)):
            self.trial.has_consent = True
        is_other_real = cluster.directory_of(other).is_established
        if cluster.directory_of(host).is_established and self._has_first_buckets(host):
            # A stand-in that was down during a merge has the cluster's lineage, but no settings.
            is_other_real &= self._has_first_buckets(other)
        keeps_other = is_other_real or host in trial_hosts
        consent = {"keep": other if keeps_other else host, "address": address}
        return cluster.request(host, "POST", "/v1/cluster/merge", consent).status == 202

    def _has_first_buckets(self, host: str) -> bool:
        """Return True if a host has a bucket that was created before the first step."""
        buckets = self.cluster.world.node(host).kernel.storage.buckets.live.values()
        return any(bucket.created_ms in self.checks.first_creations for bucket in buckets)

    def _list_trial_hosts(self) -> set[str]:
        """Return the running hosts of the trial machine's store, until that has merged."""
        cluster = self.cluster
        node = self.trial and self.trial.directory.last_node
        return {
            host
            for host in cluster.running_hosts()
            if node and cluster.world.node(host).view.layout.lineage == node.view.layout.lineage
            if not cluster.directory_of(host).is_established
        }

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
                if not self.mistake_log.has_several:
                    yield f"{host} refuses {other} without a veto, after at most one mistake."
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
        # One of them may have joined a vetoed store since it was refused.
        lineages = frozenset((view.layout.lineage, world.node(other).view.layout.lineage))
        is_refusing = address in view.meetings.list_refused()
        return view.joined and is_refusing and lineages not in self._vetoes
