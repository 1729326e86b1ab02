"""Checks that what the diagnosis calls available works, and what it calls unavailable fails.

Buckets with random settings have a file in each partition. Faults accumulate, and after each has
settled, one node is asked for its diagnosis and then reads, writes and lists all buckets. One fault
may fail no request if the availability was above 0, and a printed relief must restore its requests.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

import msgspec

from dynamo.kernel.hosts import host_of, hosts_of
from dynamo.sim.clients.erasure_coding import CHUNK_BYTES
from dynamo.sim.clients.http_client import HttpClient, Response, request_bytes
from dynamo.sim.scenario_runner import ScenarioFailure
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import World

PARTITIONS = 8
BUCKETS = ("a", "b", "c")
FAULTS_PER_RUN = 3
SETTLE_S = 15.0
SETUP_TIMEOUT_S = 120.0
RELIEF_COMMAND = re.compile(r"dynamo bucket set (\w+) --([rw]) (\d+) ")


class DiagnosisScenario:
    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(f"{seed}:diagnosis")
        self.events: list[str] = []
        size = rng.randint(4, 6)
        self.world = World(
            seed,
            size + 1,
            founders=size,
            settings={"cluster": {"partitions": PARTITIONS}, "limits": {"request_timeout": 3.0}},
            processes={"n2": rng.choice((1, 1, 2))},
            chunk_bytes=CHUNK_BYTES,
        )
        self._client = HttpClient(Reactor(self.world.client_machine("client", 1)))
        self._newcomer = f"n{size + 1}"
        self._coordinator = "n1"
        self._has_majority_quorums = rng.random() < 0.5
        """True if all buckets have majority quorums, so that some faults are tolerated."""
        self._properties: dict[str, dict[str, object]] = {}
        self._files: dict[str, dict[str, bytes]] = {}

    def run(self) -> None:
        """Run the scenario. Raise `ScenarioFailure` on a violation."""
        world = self.world
        for name in world.members:
            world.start(name)
        self._wait_until(lambda: all(world.node(name).view.joined for name in world.members))
        for bucket in BUCKETS:
            self._fill_bucket(bucket)
        world.run_for(10)  # Writes reach all owners, and erasure coding frees the replicas.
        availability = self._get_json("/v1/redundancy")["tolerance"]["availability"]
        for _ in range(FAULTS_PER_RUN):
            is_one_failure = self._inject_fault()
            world.run_for(SETTLE_S)
            is_tolerated = is_one_failure and availability > 0
            availability = self._check_diagnosis()
            if is_tolerated and availability < 0:
                raise ScenarioFailure("Requests fail after a failure that was said to be harmless.")
        self._apply_remedies()

    def _fill_bucket(self, bucket: str) -> None:
        rng = self.rng
        path = f"/v1/buckets/{bucket}"
        n = rng.choice((3, 5) if self._has_majority_quorums else (1, 2, 3, 4, 5))
        quorums = ("quorum",) if self._has_majority_quorums else ("quorum", 1, n)
        bucket_type = rng.choice(
            ("siblings", "latest", "versioned", "coded" if n > 2 else "latest")
        )
        self._properties[bucket] = {
            "n": n,
            "r": rng.choice(quorums),
            "w": rng.choice(quorums),
            "quorum": rng.choice(("strict", "strict", "sloppy")),
            "conflicts": "siblings" if bucket_type == "siblings" else "latest",
        }
        self._configure(path, self._properties[bucket])
        if bucket_type == "versioned":
            self._configure(f"{path}/settings", {"versioning": "on"})
        if bucket_type == "coded":
            code = rng.choice(("2+1", "2+2", "3+2"))
            self._configure(f"{path}/code", {"code": code, "after_s": 0, "force": True})
        size = 3 * CHUNK_BYTES if bucket_type == "coded" else 9
        files = self._files[bucket] = {
            key: rng.randbytes(size) for key in self._find_partition_keys(bucket, "r")
        }
        for key, body in files.items():
            self._require_success(self._request("PUT", f"{path}/objects/{key}", body))
        if bucket_type == "coded":
            self._wait_until(
                lambda: self._get_json(f"{path}/code")["coded_bytes"] == size * PARTITIONS
            )

    def _find_partition_keys(self, bucket: str, prefix: str) -> list[str]:
        """Return a key in each partition."""
        node = self.world.node(self._coordinator)
        bucket_id = node.buckets.get(bucket).bucket_id
        numbers = count()
        keys: dict[int, str] = {}
        while len(keys) < PARTITIONS:
            key = f"{prefix}{next(numbers)}"
            keys.setdefault(node.view.ring.partition(bucket_id, key.encode()), key)
        return list(keys.values())

    def _inject_fault(self) -> bool:
        """Inject a fault. Return True if it only makes one host unreachable."""
        world = self.world
        rng = self.rng
        running_nodes = world.running()
        victim = rng.choice([name for name in running_nodes if name != self._coordinator])
        victim_members = [name for name in running_nodes if host_of(name) == host_of(victim)]
        event = rng.choice(("crash", "crash", "crash", "partition", "empty disk", "join"))
        if event == "join" and self._newcomer not in world.absent:
            event = "crash"
        if event == "empty disk" and any(
            properties["n"] == 1 for properties in self._properties.values()
        ):
            event = "crash"  # No node would know of the lost files.
        self.events.append(event)
        if event == "partition":
            other_members = [name for name in world.names if name not in victim_members]
            sides = (
                [world.hosts[name].machine.ip for name in side]
                for side in (victim_members, other_members)
            )
            for path in world.network.links_both_ways(*sides):
                path.cut = True
        elif event == "join":  # It stays in progress if a member is down.
            world.admit(self._newcomer)
            world.start(self._newcomer)
        else:
            world.kill(victim)
        if event == "empty disk":
            world.hosts[victim].drive.wipe()
            world.start(victim)
        return event in ("crash", "partition") and len(hosts_of(running_nodes)) > 1

    def _check_diagnosis(self) -> int:
        """Compare the diagnosis with requests, and return its availability."""
        report = self._get_json("/v1/redundancy")
        checks = {"read": self._can_read, "list": self._can_list, "write": self._can_write}
        failures = {
            operation: [bucket for bucket in BUCKETS if not check(bucket)]
            for operation, check in checks.items()
        }
        availability = int(report["tolerance"]["availability"])
        if failures != report["unavailable_buckets"] or any(failures.values()) != (
            availability < 0
        ):
            raise ScenarioFailure(
                f"Requests fail in {failures}, but the diagnosis is {report}. "
                f"The buckets are {self._properties}."
            )
        problem_text = " ".join(
            f"{p['says']} {p['means']}" for p in self._get_json("/v1/problems")["problems"]
        )
        names_all_buckets = all(
            repr(bucket) in problem_text for buckets in failures.values() for bucket in buckets
        )
        if not names_all_buckets or (
            availability < 0 and re.search("still (available|succeed)", problem_text)
        ):
            raise ScenarioFailure(
                f"Requests fail in {failures}, but the problems say: {problem_text}"
            )
        self.events.append("requests fail" if availability < 0 else "requests succeed")
        return availability

    def _apply_remedies(self) -> None:
        remedies = (
            remedy for p in self._get_json("/v1/problems")["problems"] for remedy in p["do"]
        )
        for text, command in [(remedy["text"], remedy["command"]) for remedy in remedies]:
            if text.startswith("To restore") and (relief := RELIEF_COMMAND.match(command)):
                bucket, option, number = relief.groups()
                self._properties[bucket][option] = int(number)
                self._configure(f"/v1/buckets/{bucket}", self._properties[bucket])
                checks = (self._can_read, self._can_list) if option == "r" else (self._can_write,)
                if not all(check(bucket) for check in checks):
                    raise ScenarioFailure(f"`{command}` does not help: {self._properties[bucket]}")
                self.events.append(f"relief by {option}")

    def _can_read(self, bucket: str) -> bool:
        for key, body in self._files[bucket].items():
            response = self._request("GET", f"/v1/buckets/{bucket}/objects/{key}")
            if response.failed or response.body != body:
                return False
        return True

    def _can_list(self, bucket: str) -> bool:
        response = self._request("GET", f"/v1/buckets/{bucket}/objects?prefix=r")
        objects = msgspec.json.decode(response.body)["objects"] if response.status == 200 else ()
        return {summary["key"] for summary in objects} == self._files[bucket].keys()

    def _can_write(self, bucket: str) -> bool:
        keys = self._find_partition_keys(bucket, f"w{len(self.events)}-")
        responses = (
            self._request("PUT", f"/v1/buckets/{bucket}/objects/{key}", b"new") for key in keys
        )
        return all(response.status in (200, 201) for response in responses)

    def _configure(self, path: str, settings: object) -> None:
        self._require_success(self._request("PUT", path, msgspec.json.encode(settings)))

    def _get_json(self, path: str) -> Any:
        return msgspec.json.decode(self._require_success(self._request("GET", path)).body)

    def _request(self, method: str, path: str, body: bytes = b"") -> Response:
        request = request_bytes(method.encode(), path.encode(), [], body)
        address = self.world.address(self._coordinator)
        return self.world.schedule.wait(
            self._client.send(address, request, timeout_s=15, ending="close")
        )

    def _require_success(self, response: Response) -> Response:
        if response.failed or response.status >= 300:
            raise ScenarioFailure(f"A request has failed: {response.failed or response.body!r}")
        return response

    def _wait_until(self, is_done: Callable[[], bool]) -> None:
        if not self.world.run_until(is_done, 1.0, SETUP_TIMEOUT_S):
            raise ScenarioFailure(f"The cluster was not prepared within {SETUP_TIMEOUT_S:g} s.")
