"""Small clusters that a release has left in a rare state, and how each state has to end.

In each archive, n3 was stopped first, and has missed writes and deletes. It also starts last.
"""

import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from dynamo import __version__
from tests.live.archives.contents import SIZES, STRICT, make_body
from tests.live.archives.deployment import (
    ADMIN,
    SECRET,
    Store,
    continue_clocks,
    reserve_ports,
    stop,
)
from tests.live.archives.packing import Manifest
from tests.support.processes import ASK_S, Cluster, merge_settings, until
from tests.support.releases import BY_NAME, FIRST, Release

PORTS = range(19430, 19439)
"""The stores contain addresses, so these ports are fixed."""
S3_PORT = PORTS[-1]
BUCKETS = {"strict": STRICT, "sloppy": {}}
EARLY = ("n1", "n2")
LATE = "n3"


class State:
    """`write` runs the release. `open` runs this one, and ends with `complete`."""

    RELEASES: ClassVar[tuple[str, ...]]
    """The oldest release that has the state, those that changed its format, and later ones."""
    NAMES: ClassVar[tuple[str, ...]] = ("n1", "n2", "n3")
    SETTINGS: ClassVar[dict[str, Any]] = {}

    def __init__(self, release: Release, folder: Path, manifest: Manifest) -> None:
        self.release = release
        self.manifest = manifest
        common = {
            "cluster": {"partitions": 8, "secret": SECRET},
            "limits": {"request_timeout": ASK_S},
        }
        own = {} if release == FIRST else {"n1": {"listen": {"s3": f"127.0.0.1:{S3_PORT}"}}}
        if release != FIRST:
            common["cluster"]["admin_token"] = manifest.credentials["admin"] = ADMIN
        settings = merge_settings(common, self.SETTINGS)
        self.cluster = Cluster(folder, self.NAMES, settings, own, token=ADMIN)
        for number, node in enumerate(self.cluster.nodes.values()):
            node.cluster, node.api = PORTS[2 * number : 2 * number + 2]
            node.url = f"http://127.0.0.1:{node.api}"
        self.configure(self.NAMES)
        self.store = Store(self.cluster, "n1", S3_PORT, manifest)

    async def arrange(self) -> None:
        """Start the nodes, store files, and bring the cluster into the state."""
        raise NotImplementedError

    async def complete(self) -> None:
        """Wait for the end of the state, or bring it about. n3 has just started."""
        raise NotImplementedError

    async def check_without_late_node(self) -> None:
        await self.check_files(EARLY)

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[None]:
        async with reserve_ports(PORTS):
            try:
                yield
                assert self.cluster.tracebacks() == ""
            finally:
                await self.cluster.close()

    async def write(self) -> None:
        for node in self.cluster.nodes.values():
            node.code = self.release.code
        await self.arrange()
        # One directory is left as after a crash.
        self.cluster["n2"].kill()
        await stop(*(node for node in self.cluster.nodes.values() if node.running))
        self.manifest.stopped_at = time.time()

    async def open(self) -> None:
        continue_clocks(self.cluster.nodes.values(), self.manifest)
        await self.start(*EARLY)
        await self.check_without_late_node()
        await self.add_files("upgraded")
        self.cluster[LATE].start()
        await self.complete()
        await self.store.wait_for_members()
        await self.cluster.no_hints()
        await self.check_files(self.NAMES)
        await until(self._is_settled, "all replicas are accounted for")

    def configure(self, names: Iterable[str]) -> None:
        """Make these nodes each other's seeds."""
        nodes = [self.cluster[name] for name in names]
        for node in nodes:
            node.configure([each.cluster for each in nodes])

    async def start(self, *names: str) -> None:
        for name in names:
            self.cluster[name].start()
        for name in names:
            await self.cluster.ready(name)
        for name in names:
            for other in names:
                await self.cluster.sees(name, other, "alive")

    async def found(self, *names: str) -> None:
        """Start a new cluster with these nodes, and create the buckets in it."""
        self.configure(names)
        await self.start(*names)
        await self.cluster.together(*names)
        await self.wait_for(names, change=None)
        for name, properties in BUCKETS.items():
            await self.store_of(names[0]).require("PUT", f"/v1/buckets/{name}", properties)

    def store_of(self, name: str) -> Store:
        return Store(self.cluster, name, S3_PORT, self.manifest)

    async def describe(self, name: str) -> dict[str, Any]:
        return await self.store_of(name).administer("GET", "/v1/cluster")

    async def wait_for(self, names: Iterable[str], **fields: object) -> None:
        """Wait until /v1/cluster has these fields on each of these nodes."""

        async def has_fields() -> bool:
            return all([fields.items() <= (await self.describe(name)).items() for name in names])

        await until(has_fields, f"the cluster has {fields}")

    async def add_files(self, label: str, node: str = "n1", query: str = "") -> None:
        for bucket in BUCKETS:
            for key, size in SIZES.items():
                path = f"/v1/buckets/{bucket}/objects/{label}-{key}"
                await self.store_of(node).require("PUT", path + query, make_body(size))
                self.manifest.files[path] = size

    async def delete_files(self, label: str) -> None:
        for path in self.manifest.files:
            if f"/objects/{label}-" in path:
                await self.store.require("DELETE", path)
                self.manifest.files[path] = None

    async def keep_context(self, label: str, node: str = "n1") -> None:
        path = f"/v1/buckets/sloppy/objects/{label}-small"
        answer = await self.store_of(node).require("GET", path)
        self.manifest.tokens[path] = answer.headers["x-dynamo-context"]

    async def use_contexts(self) -> None:
        """Replace each file whose context a client has kept. No sibling may remain."""
        assert self.manifest.tokens
        for path, context in self.manifest.tokens.items():
            await self.store.require("PUT", path, make_body(7), {"X-Dynamo-Context": context})
            self.manifest.files[path] = 7

    async def leave_hints(self) -> None:
        """Let n3, which has the files "missed", miss their deletes and further writes."""
        if self.cluster[LATE].running:
            await stop(self.cluster[LATE])
        await self.cluster.sees("n1", LATE, "dead", "left")
        await self.add_files("hinted")
        await self.delete_files("missed")

    async def check_files(self, names: Iterable[str]) -> None:
        """Check that each of these nodes returns and lists all files, and no deleted one."""
        files = self.manifest.files
        assert None in files.values()
        for store in map(self.store_of, names):
            for path, size in files.items():
                answer = await store.send("GET", path)
                assert answer.status == (404 if size is None else 200), (
                    store.entry.name,
                    path,
                    answer,
                )
                assert size is None or answer.body == make_body(size), path
            listed = set()
            for base in (f"/v1/buckets/{bucket}/objects" for bucket in BUCKETS):
                page = (await store.require("GET", base)).json()
                listed |= {f"{base}/{entry['key']}" for entry in page["objects"]}
            assert listed == {path for path, size in files.items() if size is not None}

    async def _is_settled(self) -> bool:
        return (await self.store.administer("GET", "/v1/redundancy"))["settled"]


class RingChange(State):
    """n4 is joining, and waits for the files of which n3 has the only replica."""

    RELEASES = ("first", "0.1.0", "0.4.0", "0.7.0", "0.8.0", "0.12.0", "1.0.0")
    NAMES = ("n1", "n2", "n3", "n4")
    SETTINGS: ClassVar = {"cluster": {"partitions": 16}}
    SOLE_REPLICAS = tuple(f"/v1/buckets/one/objects/{number}" for number in range(48))

    async def arrange(self) -> None:
        await self.found("n1", "n2", "n3")
        await self.store.require("PUT", "/v1/buckets/one", {"n": 1, "quorum": "strict"})
        for path in self.SOLE_REPLICAS:
            await self.store.require("PUT", path, path.encode())
        for label in ("kept", "missed"):
            await self.add_files(label, query="?w=3")
        await self.keep_context("kept")
        await self.leave_hints()
        self.configure(self.NAMES)
        await self._start_joiner()
        await self.add_files("changing")
        assert await self._is_changing()

    async def check_without_late_node(self) -> None:
        async def is_upgraded() -> bool:
            views = [await self.cluster.members(name) for name in EARLY]
            return all(members["n4"]["version"] == __version__ for members in views)

        await self._start_joiner()
        await until(is_upgraded, "the others know that n4 is upgraded")
        await super().check_without_late_node()
        assert await self._is_changing()

    async def complete(self) -> None:
        await self.cluster.together()
        await self.cluster.steady()
        for path in self.SOLE_REPLICAS:
            assert (await self.store.require("GET", path)).body == path.encode()
        await self.use_contexts()

    async def _start_joiner(self) -> None:
        self.cluster["n4"].start()
        await until(self._is_changing, "n4 is joining")

    async def _is_changing(self) -> bool:
        return all([(await self.describe(name))["change"] for name in (*EARLY, "n4")])


class Eviction(State):
    """n4 is evicted. It has files that were deleted meanwhile, and whose tombstones are purged."""

    RELEASES = ("0.7.0", "0.8.0", "0.12.0", "1.0.0")
    NAMES = ("n1", "n2", "n3", "n4")

    async def arrange(self) -> None:
        members = ("n1", "n2", "n3")

        async def are_purged() -> bool:
            pages = [(await self.cluster.ask(name, "GET", "/metrics")).body for name in members]
            return all(b"\ndynamo_tombstones 0.0" in page for page in pages)

        for node in self.cluster.nodes.values():
            node.settings = merge_settings(node.settings, {"repair": {"rebuild_after": "8s"}})
        await self.found(*self.NAMES)
        for label in ("kept", "missed", "purged"):
            await self.add_files(label, query="?w=3")
        await stop(self.cluster["n4"])
        await self.wait_for(members, evicted=["n4"], change=None)
        await self.delete_files("purged")
        await until(are_purged, "the tombstones are purged")
        await self.add_files("evicted")
        await self.leave_hints()
        await self.wait_for(EARLY, evicted=["n4"], change=None)

    async def complete(self) -> None:
        await self.cluster.together("n1", "n2", "n3")
        await self.wait_for(("n1", "n2", "n3"), evicted=["n4"])
        self.cluster["n4"].start()
        await self.cluster.together()
        await self.wait_for(self.NAMES, evicted=[], change=None)


class Rotation(State):
    """One rotation of the secret has ended, and a second waits for n3."""

    RELEASES = ("0.4.0", "0.5.0", "0.9.0", "0.12.0", "1.0.0")
    SETTINGS: ClassVar = {"access": "keys"}
    SEALED = "/strict/sealed"

    async def arrange(self) -> None:
        await self.start(*self.NAMES)
        await self.store.wait_for_members()
        key = await self.store.administer("POST", "/v1/keys", {"name": "a", "create_buckets": True})
        self.manifest.credentials["owner"] = f"{key['id']}.{key['secret']}"
        for name, properties in BUCKETS.items():
            await self.store.require("PUT", f"/v1/buckets/{name}", properties)
        for label in ("kept", "missed"):
            await self.add_files(label, query="?w=3")
        encryption = {"x-amz-server-side-encryption": "AES256"}
        await self.store.require("PUT", self.SEALED, make_body(10), encryption)
        self.manifest.files["/v1/buckets/strict/objects/sealed"] = 10
        await self.keep_context("kept")
        await self._rotate()
        await self._wait_for_end()
        await self._rotate()  # It does not begin while a member is down.
        self.cluster[LATE].kill()
        await self.leave_hints()
        await self._wait_for_late_node()

    async def check_without_late_node(self) -> None:
        await super().check_without_late_node()
        await self._wait_for_late_node()

    async def complete(self) -> None:
        await self.cluster.together()
        await self._wait_for_end()
        await self.use_contexts()

    async def _rotate(self) -> None:
        await self.store.administer("POST", "/v1/secret/rotate", {})

    async def _wait_for_end(self) -> None:
        await until(partial(self._is_in, {3}, []), "the rotation has ended")

    async def _wait_for_late_node(self) -> None:
        await until(partial(self._is_in, {1, 2}, [LATE]), "the rotation waits for n3")

    async def _is_in(self, steps: set[int], awaited: list[str]) -> bool:
        rotation = await self.store.administer("GET", "/v1/secret")
        return rotation["step"] in steps and list(rotation["waits_for"]) == awaited


class Merge(State):
    """n2 was a cluster of its own, with buckets of the same names, and has merged with the rest."""

    RELEASES = ("0.1.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0", "0.12.0", "1.0.0")

    async def arrange(self) -> None:
        async def consent() -> bool:
            answer = await self.store.send(
                "POST", "/v1/cluster/merge", {"keep": "n1"}, user="admin"
            )
            return answer.status == 202

        async def has_all_files() -> bool:
            paths = [f"{path}?r=3" for path in self.manifest.files]
            return all([(await self.store.send("HEAD", path)).status == 200 for path in paths])

        await self.found("n1", "n3")
        await self.found("n2")
        for name in ("n1", "n2"):
            await self.add_files(name, name)
            await self.keep_context(name, name)
        await stop(self.cluster["n2"])
        self.configure(self.NAMES)
        self.cluster["n2"].start()
        if self.release.is_at_least("0.10.0"):
            await until(consent, "the stores have met, and the operator has merged them")
        await self.store.wait_for_members()
        await until(has_all_files, "the buckets have merged")
        await self.add_files("missed", query="?w=3")
        await self.leave_hints()

    async def complete(self) -> None:
        await self.cluster.together()
        await self.use_contexts()


STATES = {"ring-change": RingChange, "eviction": Eviction, "rotation": Rotation, "merge": Merge}
STATE_ARCHIVES = {
    f"{release}-{name}": (state, BY_NAME[release])
    for name, state in STATES.items()
    for release in state.RELEASES
}
