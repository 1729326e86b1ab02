"""Checks that mirroring loses no data while sites are rolled back, wiped or failed over.

- Every acknowledged body exists on some site, until a client overwrites or deletes it on a site
  that has it, or a fault destroys the only site that has it.
- A mirror holds back files only after a rollback, a rebuild or writes to the target.
- After `resume --fetch`, the mirror catches up and has every file.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable
from hashlib import md5
from random import Random

import attrs

from dynamo.sim.mirrors.sites import BUCKET, MirrorSite, MirrorViolation, TwoClusters
from dynamo.sim.node_logs import watching_logs
from dynamo.sim.world.tally import Tally

KEYS = "abcd"
FAULTS = 3

SKEW_S = 0.2
"""Changes on different sites within this interval may be ordered either way."""

_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_ENCRYPTION = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>"
    b"AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    b"</ServerSideEncryptionConfiguration>"
)


@attrs.frozen
class Setup:
    """The randomly chosen configuration of a run."""

    size: int
    """Number of nodes in the source site."""

    way: str
    """Mirroring mode: `offers` (native protocol), `both ways` or `labels` (generic S3 target)."""

    bucket: str
    """Bucket type: `plain`, `versions` (versioned) or `siblings` (retains concurrent writes)."""

    def __str__(self) -> str:
        return f"{self.size} nodes, {self.way}, {self.bucket}"


class MirrorRun:
    """The mirror simulation for one seed. `log_line` receives a line for each step."""

    def __init__(self, seed: int, say: Callable[[str], object] | None = None) -> None:
        self.rng = rng = Random(f"{seed}:mirrors")
        size = rng.choice((1, 1, 1, 3))
        mode = rng.choice(("offers", "labels") * 2 + ("both ways",))
        # S3 shows only one sibling, and rolling back several nodes may create more.
        bucket_types = ("plain", "plain", "versions") + ("siblings",) * (
            size == 1 and mode != "both ways"
        )
        self.setup = Setup(size, mode, rng.choice(bucket_types))
        self.world = TwoClusters(seed, size)
        self.here = MirrorSite(self.world, self.world.names[:-1])
        self.there = MirrorSite(self.world, self.world.names[-1:])
        self.happened = Counter[str]()
        self._say = say or (lambda line: None)
        self._must_survive: dict[str, tuple[str, str]] = {}
        """The key and description of each body that must survive, by ETag."""
        self._changed: dict[tuple[MirrorSite, str], float] = {}
        """The time of the last change of each file at each site."""
        self._may_hold = False

    def play(self) -> None:
        """Run the scenario. Raise `MirrorViolation` on a violation."""
        tally = Tally()
        # Finalizers of killed nodes must not run while logs are being checked.
        gc.disable()
        try:
            with watching_logs(self.world, tally):
                self._play()
        finally:
            gc.enable()
            if tally.violations:
                raise MirrorViolation(tally.violations[0].text)

    def _play(self) -> None:
        primary = self.here
        secondary = self.there
        rng = self.rng
        self._log_step(str(self.setup))
        for site in (primary, secondary):
            site.start()
            self._make_bucket(site)
        for source, target in self._mirrors():
            source.mirror_to(target)
        self._work()
        self._take_snapshots(primary)
        self._take_snapshots(secondary)
        rare_faults = (self._empty, self._rebuild, self._restart, self._fail_over)
        for _ in range(FAULTS):
            self._work()
            self._check()
            rng.choice((self._roll_back,) * 3 + rare_faults)()
            if rng.random() < 0.3:
                self._take_snapshots(primary)
        self._work()
        self.world.run_for(2)
        self._check()
        self._fetch()
        self._check()

    def _log_step(self, message: str) -> None:
        self._say(f"{self.world.elapsed():7.2f} {message}")

    def _make_bucket(self, site: MirrorSite) -> None:
        if self.setup.bucket == "siblings" and site is self.here:
            site.call("PUT", f"/v1/buckets/{BUCKET}", {})
        else:
            site.call("PUT", f"/v1/buckets/{BUCKET}", {"conflicts": "latest"})
        if self.setup.bucket == "versions":
            site.insist("PUT", f"/{BUCKET}?versioning", _VERSIONING)
        if self.setup.way == "labels" and site is self.there:
            # Stricter encryption on the target forces the generic S3 protocol.
            site.insist("PUT", f"/{BUCKET}?encryption", _ENCRYPTION)

    def _mirrors(self) -> list[tuple[MirrorSite, MirrorSite]]:
        pairs = [(self.here, self.there), (self.there, self.here)]
        return pairs if self.setup.way == "both ways" else pairs[:1]

    # Clients.

    def _work(self) -> None:
        for _ in range(self.rng.randrange(2, 7)):
            self._change(self.rng.choice(self._mirrors())[0])
            self.world.run_for(self.rng.choice((0.0, 0.05, 0.4)))

    def _change(self, site: MirrorSite) -> None:
        rng = self.rng
        has_versions = self.setup.bucket == "versions"
        key = rng.choice(KEYS)
        roll = rng.random()
        versions = [version for version in site.list_versions(key) if version[0] == key]
        self.happened["changes"] += 1
        content = f"content {self.happened['changes']}"
        path = f"/{BUCKET}/{key}"
        if has_versions and versions and roll < 0.2:
            _, version_id, etag = rng.choice(versions)
            self._release(lambda required_etag: required_etag == etag)
            method = "DELETE"
            path = f"{path}?versionId={version_id}"
        else:
            method = "DELETE" if roll > 0.8 else "PUT"
            if not has_versions:
                self._release(
                    lambda required_etag: self._is_replaced(required_etag, key, site, versions)
                )
        body = content.encode() if method == "PUT" else b""
        response = site.ask(method, path, body, at=rng.choice(site.names))
        self._log_step(f"{site.names[0]}: {method} {path} {body.decode()}: {response.status}")
        now = self.world.schedule.now
        other_site = self.there if site is self.here else self.here
        is_tie = now - self._changed.get((other_site, key), 0.0) < SKEW_S and not has_versions
        self._changed[site, key] = now
        if method == "PUT" and response.status == 200 and not is_tie:
            self._must_survive[md5(body, usedforsecurity=False).hexdigest()] = (
                key,
                f"{site.url} {content}",
            )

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
        return is_from_other and (site is self.there or self.setup.way == "both ways")

    def _release(self, is_exempt: Callable[[str], bool]) -> None:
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
                self._change(site)

    def _lose(self, site: MirrorSite, fault: str) -> None:
        """Kill a site that is about to lose its data, and exempt bodies that exist only there."""
        self._log_step(f"{site.names[0]} is {fault}")
        self.happened[f"sites {fault}"] += 1
        site.kill()
        self.world.run_for(self.rng.choice((0.2, 1.0, 3.0)))
        surviving_etags = (self.there if site is self.here else self.here).etags()
        self._release(lambda etag: etag not in surviving_etags)

    def _roll_back(self) -> None:
        site = self.rng.choice((self.here, self.here, self.here, self.there))
        self._lose(site, "rolled back")
        for name in site.names:
            self.world.hosts[name].drive.roll_back(site.snapshots[name])
        self._may_hold |= site is self.here or self.setup.way == "both ways"
        site.start()

    def _wipe(self, site: MirrorSite) -> None:
        self._lose(site, "emptied")
        for name in site.names:
            self.world.hosts[name].drive.wipe()
        site.start()
        self._make_bucket(site)

    def _empty(self) -> None:
        self._wipe(self.there)
        if self.setup.way == "both ways":
            self._may_hold = True
            self.there.mirror_to(self.here)

    def _rebuild(self) -> None:
        self._wipe(self.here)
        self._may_hold = True
        self.here.mirror_to(self.there)

    def _restart(self) -> None:
        site = self.rng.choice((self.here, self.here, self.there))
        self._log_step(f"{site.names[0]} is killed")
        self.happened["kills"] += 1
        self.world.kill(self.rng.choice(site.names))
        site.start()

    def _fail_over(self) -> None:
        """Let clients write at the second site while the first one is down."""
        self._log_step("the clients go to the second site")
        self.happened["failovers"] += 1
        self.here.kill()
        self._may_hold |= self.setup.way != "both ways"
        self.world.run_for(1)
        for _ in range(2):
            self._change(self.there)
        self.here.start()

    # Checks.

    def _check(self) -> None:
        # List the source twice, since a mirror may move a body between the listings.
        etags = self.here.etags() | self.there.etags() | self.here.etags()
        for etag, (key, description) in self._must_survive.items():
            if etag not in etags:
                raise MirrorViolation(f"The file {key} from {description} is at neither site.")
        for source, _ in self._mirrors():
            state = source.delivery()
            self._log_step(f"{source.names[0]}: {state['state']}, holds {state.get('held_keys')}")
            if state["held"] and not self._may_hold:
                raise MirrorViolation(
                    f"The mirror holds files without a reason: {state['last_error']}"
                )
            self.happened["checks with held files"] += bool(state["held"])

    def _fetch(self) -> None:
        """Run `resume --fetch` on each mirror, and wait for it to catch up."""
        sources = [source for source, _ in self._mirrors()]
        for source in sources:
            self._log_step(f"{source.names[0]} fetches")
            source.ask_mirror("resume", {"decision": "fetch"})
        discrepancies: list[object] = []

        def has_caught_up() -> bool:
            discrepancies[:] = [
                state for source in sources if (state := source.delivery())["state"] != "current"
            ]
            for source in () if discrepancies else sources:
                differences = source.ask_mirror("verify", {"depth": "content"})["differences"]
                discrepancies.extend(
                    difference for difference in differences if difference["difference"] != "extra"
                )
            return not discrepancies

        try:
            self.here.until(has_caught_up, "The mirror does not catch up")
        except MirrorViolation as violation:
            raise MirrorViolation(f"{violation} {discrepancies}") from None
