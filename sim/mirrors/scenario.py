"""Checks that mirroring loses no data while sites are rolled back, wiped or failed over.

- Every acknowledged body exists on some site, until a client overwrites or deletes it on a site
  that has it, or a fault destroys the only site that has it.
- A mirror holds back files only after a rollback, a rebuild or writes to the target.
- After `resume --fetch`, the mirror catches up and has every file.
- A moved or copied file ends as an upload at that time would. No earlier version hides it.
- A slow mirror always has a renamed file under one of its names, even if a node is killed.
- A delete is delivered or reported as a gap, however long it waits (`long_waits`).
"""

import gc
from collections import Counter
from collections.abc import Callable
from hashlib import md5
from random import Random

import attrs

from sim.mirrors.long_waits import CAUSES, WAITS_S, LongWait
from sim.mirrors.sites import BUCKET, MirrorSite, MirrorViolation, TwoClusterWorld
from sim.node_logs import watching_logs
from sim.world.tally import InvariantTally

KEYS = "abcd"
FAULTS_PER_RUN = 3
WAYS_TO_WRITE = ("PUT", "PUT", "PUT", "MOVE", "MOVE", "COPY")

RENAMED_BYTES = 10_000
"""The size of the renamed file, which takes a second to send."""

SKEW_S = 0.2
"""Changes on different sites within this interval may be ordered either way."""

_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_ENCRYPTION = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>"
    b"AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    b"</ServerSideEncryptionConfiguration>"
)


@attrs.frozen
class MirrorScenarioConfig:
    """The randomly chosen configuration of a run."""

    size: int
    """Number of nodes in the source site."""

    mode: str
    """Mirroring mode: `offers` (native protocol), `both ways` or `labels` (generic S3 target)."""

    bucket_type: str
    """Bucket type: `plain`, `versions` (versioned) or `siblings` (retains concurrent writes)."""

    def __str__(self) -> str:
        return f"{self.size} nodes, {self.mode}, {self.bucket_type}"


class MirrorScenario:
    """The mirror simulation for one seed. `log_line` receives a line for each step.

    `setup` replaces the configuration that the seed would choose.
    """

    def __init__(
        self,
        seed: int,
        log_line: Callable[[str], object] | None = None,
        setup: MirrorScenarioConfig | None = None,
    ) -> None:
        self.rng = rng = Random(f"{seed}:mirrors")
        size = rng.choice((1, 1, 1, 3))
        mode = rng.choice(("offers", "labels") * 2 + ("both ways",))
        # S3 shows only one sibling, and rolling back several nodes may create more.
        bucket_types = ("plain", "plain", "versions") + (
            ("siblings",) if size == 1 and mode != "both ways" else ()
        )
        self.setup = setup or MirrorScenarioConfig(size, mode, rng.choice(bucket_types))
        self.world = TwoClusterWorld(seed, self.setup.size)
        self.primary = MirrorSite(self.world, self.world.names[:-1])
        self.secondary = MirrorSite(self.world, self.world.names[-1:])
        self.event_counts = Counter[str]()
        self._log_line = log_line or (lambda line: None)
        self._must_survive: dict[str, tuple[str, str]] = {}
        """The key and description of each body that must survive, by ETag."""
        self._changed_at: dict[tuple[MirrorSite, str], float] = {}
        """The time of the last change of each file at each site."""
        self._newest_etags: dict[str, str] = {}
        """For each file whose last change was clearly a write, the ETag of that write."""
        self._way_rng = Random(f"{seed}:mirrored moves")
        self._quorum = self._way_rng.choice(("strict", "strict", "sloppy"))
        """Only with a strict quorum is a move a conditional write."""
        self._rename_rng = Random(f"{seed}:mirrored renames")
        self._wait_rng = Random(f"{seed}:long waits")
        self._may_hold = False

    def play(self) -> None:
        """Run the scenario. Raise `MirrorViolation` on a violation."""
        tally = InvariantTally()
        # Finalizers of killed nodes must not run while logs are being checked.
        gc.disable()
        try:
            with watching_logs(self.world, tally):
                self._run_steps()
        finally:
            gc.enable()
            if tally.violations:
                raise MirrorViolation(tally.violations[0].message)

    def start_sites(self) -> None:
        """Start both sites, and add their buckets and mirrors."""
        self._log_step(str(self.setup))
        for site in (self.primary, self.secondary):
            site.start()
            self._make_bucket(site)
        for source, target in self._mirror_pairs():
            source.mirror_to(target)

    def _run_steps(self) -> None:
        primary = self.primary
        secondary = self.secondary
        rng = self.rng
        self.start_sites()
        self._run_workload()
        self._take_snapshots(primary)
        self._take_snapshots(secondary)
        rare_faults = (self._wipe_secondary, self._rebuild_primary, self._restart, self._fail_over)
        for _ in range(FAULTS_PER_RUN):
            self._run_workload()
            self._check_invariants()
            rng.choice((self._roll_back,) * 3 + rare_faults)()
            if rng.random() < 0.3:
                self._take_snapshots(primary)
        self._run_workload()
        self.world.run_for(2)
        self._check_invariants()
        self._resume_mirrors()
        self._check_invariants()
        self._check_rename()
        self.check_long_wait(self._wait_rng.choice(CAUSES), self._wait_rng.choice(WAITS_S))

    def _log_step(self, message: str) -> None:
        self._log_line(f"{self.world.elapsed():7.2f} {message}")

    def _make_bucket(self, site: MirrorSite) -> None:
        if self.setup.bucket_type == "siblings" and site is self.primary:
            site.request_json("PUT", f"/v1/buckets/{BUCKET}", {})
        else:
            properties = {"conflicts": "latest", "quorum": self._quorum}
            site.request_json("PUT", f"/v1/buckets/{BUCKET}", properties)
        if self.setup.bucket_type == "versions":
            site.request_with_retries("PUT", f"/{BUCKET}?versioning", _VERSIONING)
        if self.setup.mode == "labels" and site is self.secondary:
            # Stricter encryption on the target forces the generic S3 protocol.
            site.request_with_retries("PUT", f"/{BUCKET}?encryption", _ENCRYPTION)

    def _mirror_pairs(self) -> list[tuple[MirrorSite, MirrorSite]]:
        pairs = [(self.primary, self.secondary), (self.secondary, self.primary)]
        return pairs if self.setup.mode == "both ways" else pairs[:1]

    # Clients.

    def _run_workload(self) -> None:
        for _ in range(self.rng.randrange(2, 7)):
            self._change_file(self.rng.choice(self._mirror_pairs())[0])
            self.world.run_for(self.rng.choice((0.0, 0.05, 0.4)))

    def _change_file(self, site: MirrorSite) -> None:
        rng = self.rng
        has_versions = self.setup.bucket_type == "versions"
        key = rng.choice(KEYS)
        roll = rng.random()
        versions = [version for version in site.list_versions(key) if version[0] == key]
        self.event_counts["changes"] += 1
        content = f"content {self.event_counts['changes']}"
        path = f"/{BUCKET}/{key}"
        if has_versions and versions and roll < 0.2:
            _, version_id, etag = rng.choice(versions)
            self._exempt_bodies(lambda required_etag: required_etag == etag)
            method = "DELETE"
            path = f"{path}?versionId={version_id}"
        else:
            method = "DELETE" if roll > 0.8 else "PUT"
            if not has_versions:
                self._exempt_bodies(
                    lambda required_etag: self._is_replaced(required_etag, key, site, versions)
                )
        body = content.encode() if method == "PUT" else b""
        coordinator = rng.choice(site.names)
        if body:
            method = self._way_rng.choice(WAYS_TO_WRITE)
            response = site.write_by(method, key, body, coordinator)
        else:
            response = site.request(method, path, coordinator=coordinator)
        self._log_step(f"{site.names[0]}: {method} {path} {body.decode()}: {response.status}")
        self._record_change(site, key, body if response.status == 200 else b"")

    def _record_change(self, site: MirrorSite, key: str, stored_body: bytes) -> None:
        now = self.world.schedule.now
        other_site = self.secondary if site is self.primary else self.primary
        is_tie = now - self._changed_at.get((other_site, key), 0.0) < SKEW_S
        self._changed_at[site, key] = now
        self._newest_etags.pop(key, None)
        if not stored_body:
            return
        etag = md5(stored_body, usedforsecurity=False).hexdigest()
        if not is_tie:
            self._newest_etags[key] = etag
        if not is_tie or self.setup.bucket_type == "versions":
            self._must_survive[etag] = key, f"{site.url} {stored_body.decode()}"

    def _is_replaced(
        self, etag: str, key: str, site: MirrorSite, versions: list[tuple[str, str, str]]
    ) -> bool:
        """Return True if a change to `key` on `site` supersedes the body with this ETag.

        `versions` lists the site's object versions.
        """
        required_key, description = self._must_survive[etag]
        if required_key != key or any(etag == version[2] for version in versions):
            return required_key == key
        # When clients also write to the target, the last write wins.
        is_from_other = not description.startswith(site.url)
        return is_from_other and (site is self.secondary or self.setup.mode == "both ways")

    def _exempt_bodies(self, is_exempt: Callable[[str], bool]) -> None:
        self._must_survive = {
            etag: origin for etag, origin in self._must_survive.items() if not is_exempt(etag)
        }

    # Faults.

    def _take_snapshots(self, site: MirrorSite) -> None:
        """Snapshot a site's data directories one at a time, with client writes in between."""
        for name in site.names:
            self._log_step(f"{name} is copied")
            self.world.kill(name)
            site.snapshots[name] = self.world.hosts[name].drive.snapshot()
            site.start()
            if len(site.names) > 1:
                self._change_file(site)

    def _lose_site(self, site: MirrorSite, fault: str) -> None:
        """Kill a site that is about to lose its data, and exempt bodies that exist only there."""
        self._log_step(f"{site.names[0]} is {fault}")
        self.event_counts[f"sites {fault}"] += 1
        site.kill()
        self.world.run_for(self.rng.choice((0.2, 1.0, 3.0)))
        surviving_etags = (self.secondary if site is self.primary else self.primary).etags()
        self._exempt_bodies(lambda etag: etag not in surviving_etags)

    def _roll_back(self) -> None:
        site = self.rng.choice((self.primary, self.primary, self.primary, self.secondary))
        self._lose_site(site, "rolled back")
        for name in site.names:
            self.world.hosts[name].drive.roll_back(site.snapshots[name])
        self._may_hold |= site is self.primary or self.setup.mode == "both ways"
        site.start()

    def _wipe(self, site: MirrorSite) -> None:
        self._lose_site(site, "emptied")
        for name in site.names:
            self.world.hosts[name].drive.wipe()
        site.start()
        self._make_bucket(site)

    def _wipe_secondary(self) -> None:
        self._wipe(self.secondary)
        if self.setup.mode == "both ways":
            self._may_hold = True
            self.secondary.mirror_to(self.primary)

    def _rebuild_primary(self) -> None:
        self._wipe(self.primary)
        self._may_hold = True
        self.primary.mirror_to(self.secondary)

    def _restart(self) -> None:
        site = self.rng.choice((self.primary, self.primary, self.secondary))
        self._log_step(f"{site.names[0]} is killed")
        self.event_counts["kills"] += 1
        self.world.kill(self.rng.choice(site.names))
        site.start()

    def _fail_over(self) -> None:
        """Let clients write at the second site while the first one is down."""
        self._log_step("the clients go to the second site")
        self.event_counts["failovers"] += 1
        self.primary.kill()
        self._may_hold |= self.setup.mode != "both ways"
        self.world.run_for(1)
        for _ in range(2):
            self._change_file(self.secondary)
        self.primary.start()

    # Checks.

    def _check_invariants(self) -> None:
        # List the source twice, since a mirror may move a body between the listings.
        etags = self.primary.etags() | self.secondary.etags() | self.primary.etags()
        for etag, (key, description) in self._must_survive.items():
            if etag not in etags:
                raise MirrorViolation(f"The file {key} from {description} is at neither site.")
        # A generic S3 target orders versions by their arrival.
        if self.setup.bucket_type == "versions" and self.setup.mode != "labels":
            self._check_current_versions(self.primary)
            self._check_current_versions(self.secondary)
        for source, _ in self._mirror_pairs():
            state = source.mirror_status()
            self._log_step(f"{source.names[0]}: {state['state']}, holds {state.get('held_keys')}")
            if state["held"] and not self._may_hold:
                raise MirrorViolation(
                    f"The mirror holds files without a reason: {state['last_error']}"
                )
            self.event_counts["checks with held files"] += bool(state["held"])

    def _check_current_versions(self, site: MirrorSite) -> None:
        versions = site.list_versions()
        for key, newest_etag in self._newest_etags.items():
            etags = [etag for version_key, _, etag in versions if version_key == key]
            if newest_etag in etags and etags[0] != newest_etag:
                raise MirrorViolation(f"An earlier version hides the file {key} at {site.url}.")

    def _check_rename(self) -> None:
        primary = self.primary
        rng = self._rename_rng
        old_key, new_key = rng.sample(("renamed/1", "renamed/2"), 2)

        def has_file(key: str) -> bool:
            return self.secondary.request_with_retries("GET", f"/{BUCKET}/{key}").status == 200

        def is_renamed() -> bool:
            has_old_key = has_file(old_key)
            if not (has_old_key or has_file(new_key)):
                raise MirrorViolation("The target has a renamed file under neither name.")
            return not has_old_key

        remote = {"url": self.secondary.url, "bytes_per_second": RENAMED_BYTES}
        primary.request_json("PUT", "/v1/remotes/other", remote)
        primary.request_with_retries("PUT", f"/{BUCKET}/{old_key}", bytes(RENAMED_BYTES))
        primary.wait_until(lambda: has_file(old_key), "A new file is not mirrored")
        self._log_step(f"{old_key} is renamed")
        source = {"bucket": BUCKET, "key": old_key}
        primary.request_json("POST", f"/v1/buckets/{BUCKET}/move/{new_key}", source)
        if rng.random() < 0.3:
            self.world.run_for(rng.uniform(0, 1.5))
            self.world.kill(rng.choice(primary.names))
            primary.start()
        primary.wait_until(is_renamed, "The old name of a file is not deleted")

    def check_long_wait(self, cause: str, wait_s: float) -> None:
        """Let deletes wait for one of the `CAUSES`, and count the outcome in `event_counts`."""
        self._log_step(f"deletes wait for {wait_s:.0f} s because of {cause}")
        wait = LongWait(
            self.primary,
            self.secondary,
            self._wait_rng,
            has_versions=self.setup.bucket_type == "versions",
            is_two_way=self.setup.mode == "both ways",
            is_sloppy=self._quorum == "sloppy",
        )
        self.event_counts[f"long waits {wait.play(cause, wait_s)}"] += 1

    def _resume_mirrors(self) -> None:
        """Run `resume --fetch` on each mirror, and wait for it to catch up."""
        sources = [source for source, _ in self._mirror_pairs()]
        for source in sources:
            self._log_step(f"{source.names[0]} fetches")
            source.run_mirror_action("resume", {"decision": "fetch"})
        discrepancies: list[object] = []

        def has_caught_up() -> bool:
            discrepancies[:] = [
                state
                for source in sources
                if (state := source.mirror_status())["state"] != "current"
            ]
            for source in () if discrepancies else sources:
                report = source.run_mirror_action("verify", {"depth": "content"})
                discrepancies.extend(d for d in report["differences"] if d["difference"] != "extra")
            return not discrepancies

        try:
            self.primary.wait_until(has_caught_up, "The mirror does not catch up")
        except MirrorViolation as violation:
            raise MirrorViolation(f"{violation} {discrepancies}") from None
