"""Sends the operator's commands in a combined run. None uses `force` or `accept_loss`."""

import attrs
import msgspec

from dynamo.kernel.hosts import hosts_of
from sim.clients.http_client import Response
from sim.combined.client import EXPIRING_PREFIX, TRANSIENT_PREFIX
from sim.combined.cluster import KEY_SECRET
from sim.combined.durability import DurabilityChecker
from sim.combined.episodes import DISK_SIZES
from sim.combined.faults import StepRunner
from sim.combined.ledger import Excuse, Ledger, Setting, SettingChange, existence_of
from sim.combined.plan import MEMBERS_MAX
from sim.world.plan import PlannedBucket, PlannedFault

KINDS = (
    *("pause_tasks", "scrub", "disk_add", "disk_remove", "disk_replace", "disk_keep"),
    *("pause_cleanup", "join", "leave", "cancel", "remove", "rotate_secret"),
    *("set_code", "set_n", "set_quota", "set_cors", "revoke_key", "suspend_versioning"),
    *("delete_bucket", "undelete", "purge"),
)

PAUSE_ODDS = {
    "rebuilding": 0.8,
    **dict.fromkeys(("fragments", "refill", "antientropy", "handoff", "mending"), 0.35),
    **dict.fromkeys(("transfer", "clearing", "coding", "freeing", "tombstones", "inventory"), 0.12),
}
"""The probability that a `pause_tasks` step includes each task."""

CODES = ("off", "2+1", "4+1", "2+2", "4+2")
KEY_COUNT = 3
READ_POLICY = '{"Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}'
LOCK_CONFIGURATION = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    b"</ObjectLockConfiguration>"
)
TRANSIENT_RULE = (
    "<LifecycleConfiguration><Rule><ID>transient</ID><Status>Enabled</Status>"
    f"<Filter><Prefix>{TRANSIENT_PREFIX}</Prefix></Filter>"
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
    "</AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>"
).encode()

GRACE_POLL_S = 0.25
CLOCK_SPREAD_S = 1.0
"""More than one poll and the difference between two healthy clocks together."""


@attrs.define(eq=False, repr=False)
class CommandRunner(StepRunner):
    _ledger: Ledger
    _checks: DurabilityChecker
    _key_ids: list[str] = attrs.field(factory=list, init=False)

    def run_step(self, step: PlannedFault) -> bool:
        world = self.cluster.world
        if step.kind != "join":
            return super().run_step(step)
        hosts = [host for host in step.targets if host in world.absent]
        for host in hosts:
            world.admit(host)
            self.cluster.dismissed_hosts.discard(host)
        return bool(hosts)

    # The setup of a new cluster.

    def create_bucket(self, bucket: PlannedBucket, *, has_expiry: bool) -> bool:
        """Create and configure a bucket. Return False if a request has failed."""
        path = f"/v1/buckets/{bucket.name}"
        properties = {
            "name": bucket.name,
            "n": bucket.n,
            "w": bucket.w or None,
            "quorum": "strict" if bucket.is_strict else "sloppy",
            "conflicts": "siblings" if bucket.has_siblings else "latest",
        }
        if bucket.r:
            properties["r"] = bucket.r
        if bucket.name == "branch":  # It may be deleted, and recreated by the cluster.
            return self._send_command("n1", path, {"w": 1}, "PUT")
        settings: dict[str, object] = {"encryption": bucket.is_encrypted}
        if bucket.is_versioned:
            settings["versioning"] = "on"
        method = "PATCH" if bucket.is_bootstrapped else "PUT"
        if not self.set_fields("n1", path, properties, method):
            return False
        if has_expiry:
            settings["expiry"] = [{"prefix": EXPIRING_PREFIX, "days": 1}]
            if not self._send_command("n1", f"/{bucket.name}?lifecycle", TRANSIENT_RULE, "PUT"):
                return False
        if not self.set_fields("n1", f"{path}/settings", settings):
            return False
        if bucket.has_locks:
            lock_setting = (f"{path}/settings", "locks")
            lock_path = f"/{bucket.name}?object-lock"
            if not self._change({lock_setting: True}, "n1", "PUT", lock_path, LOCK_CONFIGURATION):
                return False
        # A cluster that is yet to grow has too few hosts for any code.
        code = {"code": bucket.code, "after_s": 0, "force": True}
        return not bucket.code or self._send_command("n1", f"{path}/code", code, "PUT")

    def create_keys(self) -> bool:
        while len(self._key_ids) < KEY_COUNT:
            key = {"name": "application", "secret": KEY_SECRET, "policy": READ_POLICY}
            response = self.cluster.request("n1", "POST", "/v1/keys", key)
            if response.status != 201:
                return False
            self._key_ids.append(key_id := msgspec.json.decode(response.body)["id"])
            self._acknowledge(self._begin_change(("/v1/keys", key_id), key_id))
        return True

    # Disks and nodes.

    def _pause_tasks(self, host: str, step: PlannedFault) -> bool:
        rng = self._step_rng(step)
        tasks = [task for task, odds in PAUSE_ODDS.items() if rng.random() < odds]
        return sum(self._send_command(host, f"/v1/background/{task}/pause") for task in tasks) > 0

    def _pause_cleanup(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/background/clearing/pause")

    def _scrub(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/background/scrub/hurry")

    def _disk_add(self, host: str, step: PlannedFault, **options: str) -> bool:
        if len(self.cluster.folders[host].disk_list.disks) >= MEMBERS_MAX - 1:
            return False
        size = self._step_rng(step).choice(DISK_SIZES)
        return self._change_disks(host, add=f"/mnt/new-{step.at}", size=size, **options)

    def _disk_remove(self, host: str, step: PlannedFault) -> bool:
        self._end_misreads(self._select_member(host, step))
        return self._change_disks(host, remove=self._select_disk(host, step).folder)

    def _disk_replace(self, host: str, step: PlannedFault) -> bool:
        self._end_misreads(self._select_member(host, step))
        return self._disk_add(host, step, remove=self._select_disk(host, step).folder)

    def _disk_keep(self, host: str, step: PlannedFault) -> bool:
        """Add a disk again that is being removed."""
        disks = self.cluster.folders[host].disk_list.disks
        leaving_disks = (disk for disk in disks if disk.state == "leaves")
        return any(
            self._change_disks(host, add=disk.folder, size=disk.size) for disk in leaving_disks
        )

    def _leave(self, host: str, step: PlannedFault) -> bool:
        cluster = self.cluster
        self._end_misreads(*cluster.world.present_processes(host))
        plan = cluster.get_json(cluster.pick_active_host(), f"/v1/ring/plan?leave={host}&limit=1")
        if not plan.get("fragments_fit"):
            return False
        cluster.dismissed_hosts.add(host)
        return self._send_command(host, "/v1/cluster/leave", {})

    def _cancel(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/cluster/leave", {"cancel": True})

    def _remove(self, host: str, step: PlannedFault) -> bool:
        self.cluster.dismissed_hosts.add(host)
        coordinator = self.cluster.pick_active_host()
        return self._send_command(coordinator, "/v1/cluster/remove", {"name": host})

    def _rotate_secret(self, host: str, step: PlannedFault) -> bool:
        return self._send_command(host, "/v1/secret/rotate", {})

    def _end_misreads(self, *members: str) -> None:
        """A real member keeps its quarantine for a salvage, but a simulated one is destroyed."""
        for name in members:
            self.cluster.drives[name].misread_chunks()

    def _change_disks(self, host: str, **change: object) -> bool:
        return self._send_command(host, "/v1/disks", {"node": host, **change})

    # Buckets and keys.

    def _set_code(self, host: str, step: PlannedFault) -> bool:
        bodies = ({"code": code, "after_s": 0} for code in self._step_rng(step).sample(CODES, 3))
        path = f"{self._select_bucket(step)}/code"
        return any(self._send_command(host, path, body, "PUT") for body in bodies)

    def _set_n(self, host: str, step: PlannedFault) -> bool:
        n = self._step_rng(step).choice((1, 2, 2, 3, 3, 4))
        return self.set_fields(host, self._select_bucket(step), {"n": n})

    def _set_quota(self, host: str, step: PlannedFault) -> bool:
        quota = 10**9 + round(1000 * step.at)
        return self.set_fields(host, self._select_bucket(step), {"max_bytes": quota})

    def _set_cors(self, host: str, step: PlannedFault) -> bool:
        origin = f"https://{round(1000 * step.at)}.example"
        rules = [{"origins": [origin], "methods": ["GET"], "max_age_s": 60}]
        return self.set_fields(host, f"{self._select_bucket(step)}/settings", {"cors": rules})

    def _suspend_versioning(self, host: str, step: PlannedFault) -> bool:
        return self.set_fields(host, "/v1/buckets/versions/settings", {"versioning": "paused"})

    def _revoke_key(self, host: str, step: PlannedFault) -> bool:
        key_id = self._step_rng(step).choice(self._key_ids)
        return self._change({("/v1/keys", key_id): None}, host, "DELETE", f"/v1/keys/{key_id}")

    def _delete_bucket(self, host: str, step: PlannedFault) -> bool:
        self._ledger.closed_buckets.add("deletable")
        machine = self.cluster.world.hosts[host]
        if machine.node is not None:
            now = machine.node.kernel.cluster.agreed_clock()
            grace_s = machine.config.limits.deleted_bucket_grace
            self._watch_grace(now + grace_s, self.cluster.world.elapsed() + grace_s)
        path = "/v1/buckets/deletable?recursive=true"
        return self._change({existence_of("deletable"): None}, host, "DELETE", path)

    def _watch_grace(self, ends_at: float, really_ends_at: float) -> None:
        """Allow a purge once a node's agreed clock ends the grace period.

        That may be early only by as much as faults have moved the clocks.
        """
        world = self.cluster.world
        kernels = [world.node(name).kernel for name in world.running()]
        latest_time = world.elapsed() + self.cluster.clock_error_s + CLOCK_SPREAD_S
        is_over = any(
            max(ends_at, retained.until_ms / 1000) <= kernel.cluster.agreed_clock() + GRACE_POLL_S
            for kernel in kernels
            for retained in kernel.storage.buckets.retained.values()
            if retained.bucket.name == "deletable"
        )
        if is_over and really_ends_at <= latest_time:
            self._ledger.purges.append(SettingChange(None, 0))
            if really_ends_at > world.elapsed() + CLOCK_SPREAD_S:
                bucket = "The bucket 'deletable'"
                self._checks.judge("I26", True, Excuse.WRONG_CLOCK, bucket, "is purged early")
        else:
            world.schedule.callLater(GRACE_POLL_S, self._watch_grace, ends_at, really_ends_at)

    def _undelete(self, host: str, step: PlannedFault) -> bool:
        path = "/v1/deleted-buckets/deletable/undelete"
        if is_undeleted := self._change(
            {existence_of("deletable"): "deletable"}, host, "POST", path
        ):
            self._ledger.closed_buckets.discard("deletable")
        return is_undeleted

    def _purge(self, host: str, step: PlannedFault) -> bool:
        """Purge the deleted bucket, while another host may be told to undelete it."""
        cluster = self.cluster
        if host not in cluster.active_hosts():
            return False
        purge = SettingChange(None, len(hosts_of(cluster.members())))
        self._ledger.purges.append(purge)

        async def send_purge() -> None:
            response = await cluster.call(host, "POST", "/v1/deleted-buckets/deletable/purge")
            if _is_success(response):
                self._acknowledge(purge)

        rng = self._step_rng(step)
        schedule = cluster.world.schedule
        schedule.callLater(rng.expovariate(100), lambda: schedule.spawn(send_purge()))
        if rng.random() < 0.7:
            cluster.world.run_for(rng.expovariate(100))
            self._undelete(cluster.pick_active_host(), step)
        return True

    def _select_bucket(self, step: PlannedFault) -> str:
        """Return the path of a bucket that is never deleted."""
        names = [b.name for b in self._ledger.buckets if b.name not in ("deletable", "branch")]
        return f"/v1/buckets/{self._step_rng(step).choice(names)}"

    def set_fields(self, host: str, path: str, fields: dict[str, object], method: str = "") -> bool:
        values = {(path, field): value for field, value in fields.items()}
        body = {field: value for field, value in fields.items() if field != "name"}
        method = method or ("PUT" if path.endswith("/settings") else "PATCH")
        return self._change(values, host, method, path, body)

    def _change(
        self, values: dict[Setting, object], host: str, method: str, path: str, body: object = None
    ) -> bool:
        """Send a request that gives settings these values, and enter it into the ledger."""
        if host not in self.cluster.active_hosts():
            return False  # The changes in an interim cluster are not kept.
        changes = [self._begin_change(setting, value) for setting, value in values.items()]
        if is_acknowledged := _is_success(self.cluster.request(host, method, path, body)):
            for change in changes:
                self._acknowledge(change)
        return is_acknowledged

    def _begin_change(self, setting: Setting, value: object) -> SettingChange:
        change = SettingChange(value or None, len(hosts_of(self.cluster.layout.names())))
        self._ledger.settings.setdefault(setting, []).append(change)
        return change

    def _acknowledge(self, change: SettingChange) -> None:
        change.acknowledged_at = self.cluster.world.elapsed()

    def _send_command(
        self, host: str, path: str, body: object = None, method: str = "POST"
    ) -> bool:
        is_active = host in self.cluster.active_hosts()
        return is_active and _is_success(self.cluster.request(host, method, path, body))


def _is_success(response: Response) -> bool:
    return 200 <= response.status < 300
