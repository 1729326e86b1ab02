"""Checks that a mirror delivers each delete or reports a gap, however long the delete waits.

The longest wait exceeds each period after which a mirror or its source forgets something:

    1 day     the warnings of gaps and lost copies; versions that a target may have expired
    7 days    tombstones, change logs and feed positions (`events.keep_seconds`)
    7 days    tombstones that a mirror has made on its target
    7 days    the backoff of a rejected file
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from random import Random

import attrs
from blake3 import blake3

from dynamo.config.schema import KEEP_S
from sim.mirrors.sites import BUCKET, MirrorSite, MirrorViolation

DAY_S = 86400.0
WAITS_S = (3 * DAY_S, 9 * DAY_S, 9 * DAY_S, 15 * DAY_S)

JUMP_S = 3 * DAY_S
"""How far the clocks move at a time. A healthy mirror must be able to notice that it is on time."""

PAUSE_S = 8.0
"""Virtual time after each jump, in which the nodes adopt it and purge tombstones."""

CAUSES = ("nothing", "damage", "dead target", "dead source", "slow copy", "disabled rule")

FOLDER = "waiting/"
SLOW_BYTES_PER_S = 10_000

BLOCKER_BYTES = 900_000
"""The size of the write that the deletes wait for. It is stored as a chunk."""

_RULE = (
    "<ReplicationConfiguration><Rule><ID>{id}</ID><Status>{status}</Status>"
    "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>"
    "<DeleteReplication><Status>Enabled</Status></DeleteReplication>"
    "<Destination><Bucket>arn:dynamo:s3::other:{bucket}</Bucket></Destination>"
    "</Rule></ReplicationConfiguration>"
)


@attrs.define(eq=False, repr=False)
class LongWait:
    """Deletes files while the mirror from `source` to `target` cannot send deletes."""

    source: MirrorSite
    target: MirrorSite
    rng: Random
    has_versions: bool
    is_two_way: bool
    is_sloppy: bool

    def play(self, cause: str, wait_s: float) -> str:
        """Return "delivered" or "reported". Raise `MirrorViolation` if it is neither."""
        source = self.source
        for name, body in (("deleted", b"1"), ("erased", b"2"), ("erased", b"3"), ("kept", b"4")):
            source.request_with_retries("PUT", f"/{BUCKET}/{FOLDER}{name}", body)
        source.wait_until(self._is_up_to_date, "New files are not mirrored")
        with self._hold_deletes(cause):
            self._delete_files()
            self._pass_time(wait_s, is_source_dead=cause == "dead source")
        source.wait_until(self._has_settled, "The mirror neither catches up nor reports a gap")
        if not source.mirror_status()["gap_ms"]:
            return "delivered"
        if cause == "nothing" or wait_s < KEEP_S / 2:
            raise MirrorViolation("The mirror reports a gap although no delete has waited long.")
        self._follow_advice()
        return "reported"

    def _delete_files(self) -> None:
        source = self.source
        source.request_with_retries("DELETE", f"/{BUCKET}/{FOLDER}deleted")
        if self.has_versions:
            key, version_id, _ = source.list_versions(f"{FOLDER}erased")[-1]
            source.request_with_retries("DELETE", f"/{BUCKET}/{key}?versionId={version_id}")

    def _pass_time(self, wait_s: float, *, is_source_dead: bool) -> None:
        source = self.source
        world = source.world
        world.run_for(self.rng.choice((0.0, 3.0)))
        if is_source_dead:
            source.kill()
        for _ in range(round(wait_s / JUMP_S)):
            for host in world.hosts.values():
                host.wall_clock.jump(JUMP_S)
            world.run_for(PAUSE_S)
            if not is_source_dead and self.rng.random() < 0.2:
                world.kill(self.rng.choice(source.names))
                source.start()
                world.run_for(PAUSE_S)
        source.start()
        world.run_for(PAUSE_S)

    # Causes.

    def _hold_deletes(self, cause: str) -> AbstractContextManager[None]:
        holds: dict[str, Callable[[], AbstractContextManager[None]]] = {
            "nothing": nullcontext,
            "damage": self._damage_write,
            "dead target": self._kill_target,
            "dead source": self._kill_target,
            "slow copy": self._slow_down,
            "disabled rule": self._disable_rule,
        }
        return holds[cause]()

    @contextmanager
    def _kill_target(self) -> Iterator[None]:
        self.target.kill()
        yield
        self.target.start()

    @contextmanager
    def _damage_write(self) -> Iterator[None]:
        source = self.source
        with self._kill_target():
            digest = blake3(self._write_blocker()).digest()
            source.world.run_for(1)
            for name in source.names:
                source.world.hosts[name].drive.flip_chunk_bit(self.rng, lambda each: each == digest)
        yield
        source.request_with_retries("PUT", f"/{BUCKET}/{FOLDER}blocker", b"intact")
        if self.has_versions:
            key, version_id, _ = source.list_versions(f"{FOLDER}blocker")[-1]
            source.request_with_retries("DELETE", f"/{BUCKET}/{key}?versionId={version_id}")

    @contextmanager
    def _slow_down(self) -> Iterator[None]:
        self._limit_bandwidth(SLOW_BYTES_PER_S)
        self._write_blocker()
        yield
        self._limit_bandwidth(None)

    @contextmanager
    def _disable_rule(self) -> Iterator[None]:
        self._set_rule_status("Disabled")
        yield
        self._set_rule_status("Enabled")

    def _write_blocker(self) -> bytes:
        body = self.rng.randbytes(BLOCKER_BYTES)
        self.source.request_with_retries("PUT", f"/{BUCKET}/{FOLDER}blocker", body)
        return body

    def _limit_bandwidth(self, bytes_per_s: int | None) -> None:
        remote = {"url": self.target.url, "bytes_per_second": bytes_per_s}
        self.source.request_json("PUT", "/v1/remotes/other", remote)

    def _set_rule_status(self, status: str) -> None:
        (mirror,) = self.source.request_json("GET", "/v1/mirrors")["mirrors"]
        rule = _RULE.format(id=mirror["id"], status=status, bucket=BUCKET)
        self.source.request_with_retries("PUT", f"/{BUCKET}?replication", rule.encode())

    # Checks.

    def _list_surplus(self) -> set[str]:
        """Return the contents that the target has or serves, and the source has deleted."""
        etags = [
            {etag for _, _, etag in site.list_versions(FOLDER) if etag}
            for site in (self.target, self.source)
        ]
        path = f"/{BUCKET}/{FOLDER}deleted"
        statuses = [site.request("GET", path).status for site in (self.target, self.source)]
        return etags[0] - etags[1] | ({path} if statuses == [200, 404] else set())

    def _is_up_to_date(self) -> bool:
        self.source.world.run_for(1)  # The feed lags slightly.
        return bool(self.source.mirror_status()["state"] == "current")

    def _has_settled(self) -> bool:
        if self._is_up_to_date():
            if surplus := self._list_surplus():
                raise MirrorViolation(f"The mirror has forgotten a delete: {sorted(surplus)}.")
            return True
        status = self.source.mirror_status()
        is_idle = status["state"] == "failing" and not status["waiting"]
        return is_idle and bool(status["gap_keys"] or (self.is_two_way and status["gap_ms"]))

    def _delete_leftovers(self) -> None:
        """Delete on the target what a repair leaves, because its read may have been stale."""
        versions = set(self.target.list_versions(FOLDER)) - set(self.source.list_versions(FOLDER))
        for key, version_id, _ in sorted(versions):
            query = f"?versionId={version_id}" if self.has_versions else ""
            self.target.request_with_retries("DELETE", f"/{BUCKET}/{key}{query}")

    def _follow_advice(self) -> None:
        """Do what `dynamo mirror verify --repair` and `resume` do, which must close the gap."""
        source = self.source
        source.world.run_for(PAUSE_S)
        source.run_mirror_action("verify", {"repair": True})
        if self.is_two_way and self.is_sloppy:
            self._delete_leftovers()
        source.run_mirror_action("resume", {"verified": True})
        source.wait_until(self._is_up_to_date, "A repair does not close the gap")
        if surplus := self._list_surplus():
            raise MirrorViolation(f"A repair has left deleted files: {sorted(surplus)}.")
