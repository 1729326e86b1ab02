"""Checks which stores stay apart until the operator acts (I35), and takes a way out."""

from collections.abc import Iterator
from itertools import permutations
from math import inf
from random import Random

import attrs
import msgspec

from dynamo.api.problems import ProblemJson
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.membership import Membership
from sim.combined.advice import Advice
from sim.combined.cluster import DataDirectory, OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import Excuse, Ledger

CHECK_INTERVAL_S = 0.5
CONSENT_ODDS = 0.6

READING_S = 5.0
"""How long before a merge its stores may have been read. A later first file may be overlooked."""


@attrs.define(eq=False)
class Trial:
    """A machine that has run alone, and was then added with its data directory."""

    host: str
    directory: DataDirectory

    is_configured: bool
    """True if a bucket has a setting. Otherwise the machine may yield as a blank store."""

    noticed_at: float
    """When the operator first reads the status."""

    has_served: bool = False
    """True if it became ready because its seeds were silent. Either side may then have to wait."""

    has_consent: bool = False


@attrs.define(eq=False)
class _Store:
    """What was last seen of a store."""

    hosts: set[str] = attrs.field(factory=set)
    running_hosts: set[str] = attrs.field(factory=set)

    has_files_since: float = inf

    partners: set[int] = attrs.field(factory=set)
    """The lineages with which it has merged, or with which the operator has told it to."""


@attrs.define(eq=False)
class CollisionWatch:
    """Two stores that both have files wait for consent, and the status says how to give it."""

    cluster: OperatedCluster
    ledger: Ledger
    checks: DurabilityChecker
    trial: Trial | None = None

    _stores: dict[int, _Store] = attrs.field(factory=dict)
    """The stores by their lineage."""

    def start(self) -> None:
        """Check the running hosts now and periodically."""
        self.cluster.world.schedule.callLater(CHECK_INTERVAL_S, self.start)
        views = {host: self._view_of(host) for host in self.cluster.running_hosts()}
        views = {host: view for host, view in views.items() if view.layout.version}
        self._check_merges(views)
        self._observe_stores(views)
        if trial := self._find_running_trial():
            trial.has_served |= self._view_of(trial.host).joined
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

    def _view_of(self, host: str) -> Membership:
        return self.cluster.world.node(host).view

    # The ways out.

    def _resolve_stand_in(self) -> bool:
        """Merge two stores that stay apart, if the status advises it."""
        for host, other, address in self._list_refusals():
            admission = self._view_of(host).admission
            # Such a node reports only the fault of its directory.
            has_other_advice = admission.is_displaced or admission.is_outdated
            if not has_other_advice and self._trial_host not in (host, other):
                return self._read_way_out(host, address) and self._merge(host, other, address)
        return False

    def _read_way_out(self, host: str, address: str) -> bool:
        """Return True if a host that refuses a store advises a merge. It must, if it responds."""
        collisions = self._read_collisions(host)
        refusals = {(name, refused) for name, _, refused in self._list_refusals()}
        if collisions is None or (host, address) not in refusals:
            return False
        has_way_out = Advice(collisions).has_command("dynamo merge")
        symptom = f"refuses the store at {address}, and names no way out"
        self.checks.judge("I35", not has_way_out, None, host, symptom)
        return has_way_out

    def _read_collisions(self, host: str) -> list[ProblemJson] | None:
        """Return the collisions that a host reports, or None if it does not respond."""
        if not (report := self.cluster.get_json(host, "/v1/problems")):
            return None
        problems = msgspec.convert(report["problems"], list[ProblemJson])
        return [problem for problem in problems if problem.code == "store_collision"]

    def _list_advised_merges(self, host: str) -> Iterator[tuple[str, str]]:
        """Yield the name and address of each node whose store a host reports."""
        for problem in self._read_collisions(host) or ():
            node = self.cluster.world.hosts[host].node
            for address, meeting in list(node.view.meetings.by_address.items()) if node else ():
                is_compared = meeting.collisions and host_of(meeting.name) == problem.about
                if is_compared and Advice([problem]).names(address):
                    yield problem.about, address

    def _consent(self, host: str, kept: str, address: str) -> bool:
        """Ask for a merge. A request that fails may still take effect."""
        node = self.cluster.world.hosts[host].node
        if node and (meeting := node.view.meetings.by_address.get(address)):
            lineages = node.view.layout.lineage, meeting.lineage
            self._unite(*lineages)
            if any(self._has_adopted_member(lineage) for lineage in lineages):
                self.ledger.foreign_excuse = Excuse.TAKEN_FOR_REPLACEMENT
        consent = {"keep": kept, "address": address}
        return self.cluster.request(host, "POST", "/v1/cluster/merge", consent).status == 202

    def _has_adopted_member(self, lineage: int) -> bool:
        """Return True if another cluster has taken in a member that was empty."""
        return lineage in self.ledger.foreign_lineages and any(
            self._view_of(host).layout.lineage == lineage
            and not self.cluster.directory_of(host).is_established
            for host in self.cluster.running_hosts()
        )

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
        return self._consent(host, other if keeps_other else host, address)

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
            for other, address in self._list_advised_merges(host):
                kept = other if host == trial.host else host
                if trial.host not in (host, other) or kept not in hosts:
                    continue
                if not prefers_consent and self._is_dispensable(trial):
                    self._empty(trial)
                    return True
                trial.has_consent = True
                return self._consent(host, kept, address)
        return False

    def _find_running_trial(self) -> Trial | None:
        trial = self.trial
        if trial is None or trial.host not in self.cluster.world.running():
            return None
        return trial if self.cluster.directory_of(trial.host) is trial.directory else None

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

    # The checks.

    def _observe_stores(self, views: dict[str, Membership]) -> None:
        lineages = {view.layout.lineage for view in views.values()}
        now = self.cluster.world.elapsed()
        # A volume that is not mounted belongs to the host's former store.
        drives = [d for d in self.checks.read_drives() if d.member in self.cluster.drives]
        for lineage in sorted(lineages | self._stores.keys()):
            store = self._stores.setdefault(lineage, _Store())
            members = {host: view for host, view in views.items() if view.layout.lineage == lineage}
            store.running_hosts = set(members)
            if not members:
                continue
            store.hosts = {host for view in members.values() for host in view.layout.hosts}
            own_drives = [drive for drive in drives if host_of(drive.member) in members]
            has_files = any(drive.writes for drive in own_drives)
            store.has_files_since = min(store.has_files_since, now) if has_files else inf

    def _check_merges(self, views: dict[str, Membership]) -> None:
        """Judge each new merge by what its stores had before."""
        read_at = self.cluster.world.elapsed() - READING_S
        for lineage, other in permutations(self._stores, 2):
            if other in self._stores[lineage].partners or not any(
                view.layout.lineage == lineage and view.merger.has_merged_with(other)
                for view in views.values()
            ):
                continue
            self._unite(lineage, other)
            stores = self._stores[lineage], self._stores[other]
            has_returned = any(_has_returned(*order) for order in permutations(stores))
            is_wrong = all(store.has_files_since < read_at for store in stores) and not has_returned
            names = " and ".join(str(sorted(store.hosts)) for store in stores)
            symptom = "both had files, and have merged unasked"
            self.checks.judge("I35", is_wrong, None, f"The stores of {names}", symptom)

    def _unite(self, *lineages: int) -> None:
        stores = [self._stores.setdefault(lineage, _Store()) for lineage in lineages]
        partners = set(lineages).union(*(store.partners for store in stores))
        for lineage in partners:
            self._stores[lineage].partners = partners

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
        views = {host: self._view_of(host) for host in self.cluster.running_hosts()}
        hosts = {view.gossip.swim.me.address: host for host, view in views.items()}
        for host, view in views.items():
            yield from ((host, hosts[a], a) for a in view.meetings.list_refused() if a in hosts)

    def _describe_wrong_refusals(self) -> Iterator[str]:
        if self.trial is None:
            return
        for host, other, _ in self._list_refusals():
            view = self._view_of(host)
            if self.trial.host not in (host, other):
                continue
            if self._is_held_by_newcomer(host, self.trial):
                yield f"{host} has stopped serving: {view.meetings.hold_reason}"
            elif view.joined and self._serves_and_refuses(other, host):
                yield f"{host} and {other} refuse each other, but both serve."

    def _is_held_by_newcomer(self, host: str, trial: Trial) -> bool:
        is_held = bool(self._view_of(host).meetings.hold_reason)
        is_established = host != trial.host and self.cluster.directory_of(host).is_established
        return is_held and is_established and not trial.has_served

    def _serves_and_refuses(self, host: str, other: str) -> bool:
        view = self._view_of(host)
        address = self._view_of(other).gossip.swim.me.address
        return view.joined and address in view.meetings.list_refused()


def _has_returned(store: _Store, other: _Store) -> bool:
    """Return True if a store consists of members of the other, half of which are running."""
    return store.hosts < other.hosts and 2 * len(other.running_hosts) >= len(other.hosts)
