"""Checks that what a node calls available works, and what it calls unavailable fails (I30).

Each bucket gets a file in each partition. The comparison holds only after the faults have settled,
so its steps belong to a preset whose faults last.
"""

import re

from sim.combined.commands import CommandRunner
from sim.combined.durability import DurabilityChecker
from sim.combined.faults import StepRunner
from sim.combined.ledger import Ledger
from sim.combined.plan import CHUNK_BYTES
from sim.combined.probes import ProbeClient
from sim.world.plan import PlannedFault

KINDS = ("store_probes", "diagnose", "relieve")

REPLICATION_S = 10.0
"""Time for writes to reach all owners, and for erasure coding to free the replicas."""

RELIEF_COMMAND = re.compile(r"dynamo bucket set (\w+) --([rw]) (\d+) ")


class DiagnosisRunner(StepRunner):
    def __init__(self, commands: CommandRunner, ledger: Ledger, checks: DurabilityChecker) -> None:
        super().__init__(commands.cluster)
        self._commands = commands
        self._buckets = ledger.buckets
        self._checks = checks
        self._probes = ProbeClient(commands.cluster)
        self._availability = 0

    def _store_probes(self, host: str, step: PlannedFault) -> bool:
        rng = self._step_rng(step)
        for bucket in self._buckets:
            size = 3 * CHUNK_BYTES if bucket.code else 9
            files = {key: rng.randbytes(size) for key in self._probes.draw_keys(host, bucket.name)}
            is_stored = self._probes.store(host, bucket.name, files)
            self._require(is_stored, "An upload without a fault has failed.")
        self.cluster.world.run_for(REPLICATION_S)
        report = self.cluster.get_json(host, "/v1/redundancy")
        self._availability = report["tolerance"]["availability"]
        return True

    def _diagnose(self, host: str, step: PlannedFault) -> bool:
        """Compare the diagnosis with requests. `amount` is 1 if just one more host has failed."""
        report = self.cluster.get_json(host, "/v1/redundancy")
        probes = self._probes
        checks = {"read": probes.can_read, "list": probes.can_list, "write": probes.can_write}
        failures = {
            operation: [bucket for bucket in probes.files if not check(host, bucket)]
            for operation, check in checks.items()
        }
        has_failures = any(failures.values())
        was_tolerable = bool(step.amount) and self._availability > 0
        self._availability = report["tolerance"]["availability"]
        self._require(
            failures == report["unavailable_buckets"] and has_failures == (self._availability < 0),
            f"Requests fail in {failures}, but the diagnosis is {report}.",
        )
        self._require(
            not (was_tolerable and has_failures),
            "Requests fail after a failure that was said to be harmless.",
        )
        problems = self.cluster.get_json(host, "/v1/problems")["problems"]
        text = " ".join(f"{problem['says']} {problem['means']}" for problem in problems)
        self._require(
            all(repr(bucket) in text for buckets in failures.values() for bucket in buckets)
            and not (has_failures and re.search("still (available|succeed)", text)),
            f"Requests fail in {failures}, but the problems say: {text}",
        )
        return has_failures

    def _relieve(self, host: str, step: PlannedFault) -> bool:
        """Lower each quorum as the node advises, which must restore the requests."""
        reliefs = [
            relief.groups()
            for problem in self.cluster.get_json(host, "/v1/problems")["problems"]
            for remedy in problem["do"]
            if remedy["text"].startswith("To restore")
            and (relief := RELIEF_COMMAND.match(remedy["command"]))
        ]
        probes = self._probes
        for bucket, option, number in reliefs:
            self._commands.set_fields(host, f"/v1/buckets/{bucket}", {option: int(number)})
            checks = (probes.can_read, probes.can_list) if option == "r" else (probes.can_write,)
            self._require(
                all(check(host, bucket) for check in checks),
                f"`dynamo bucket set {bucket} --{option} {number}` does not help.",
            )
        return bool(reliefs)

    def _require(self, is_true: bool, violation: str) -> None:
        self._checks.record_check("I30", "" if is_true else violation)
