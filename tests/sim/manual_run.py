"""A combined run that a test drives step by step."""

from collections.abc import Iterator
from contextlib import nullcontext
from random import Random

import attrs

from sim.combined.ledger import ClientFile, Excuse, Write
from sim.combined.run import CombinedRun, make_settings
from sim.world.plan import PlannedBucket, PlannedFault
from sim.world.tally import InvariantTally
from sim.world.world import World
from tests.mutants.operator_scripts import PLAIN, make_script


class ManualRun(CombinedRun):
    """A combined run without a workload, whose steps the test takes."""

    def __init__(self, hosts: int, bucket: PlannedBucket = PLAIN, *features: str) -> None:
        plan = attrs.evolve(make_script(hosts, bucket, (0, "kill", "")), features=features)
        self.world = World(
            plan.seed, hosts, settings=make_settings(plan), chunk_bytes=plan.chunk_bytes
        )
        super().__init__(plan, self.world, InvariantTally())
        self.cluster = self._cluster
        self.client = self._client
        self.mover = self._mover
        self.deleter = self._deleter
        self.checks = self._checks
        self.ledger = self._ledger
        self.drive = self.cluster.drives["n1"]
        self.cluster.start()
        self.checks.start()
        assert self._prepare()
        self.world.run_for(2)

    def take_step(self, kind: str, seconds: float = 0, amount: float = 0, hosts=("n1",)) -> None:
        assert self.runners[kind].run_step(PlannedFault(0, kind, hosts, seconds, amount))

    def delete(self, write: Write) -> None:
        self.world.schedule.wait(self._client.delete(write))
        assert write.state == "removed"
        self.world.run_for(10)

    def upload_on_trial(self) -> Write:
        """Write through n1, as if the file had also been sent to a machine that never merges."""
        self.cluster.drives["trial"] = self.cluster.make_drive(self.world.hosts["n1"])
        file = self.ledger.add_file(PLAIN, "trial/")
        file.trial_hosts.add("trial")
        self.world.schedule.wait(self._client.upload("n1", file))
        return file.writes[0]

    def list_large_writes(self) -> Iterator[Write]:
        contents = self.checks.inspector.contents_by_write
        return (write for write in self.ledger.writes("stored") if contents[write.number])

    def start_upload(self, host: str, file: ClientFile) -> None:
        self.world.schedule.spawn(self._client.upload(host, file))

    def corrupt_version(self, *, is_fault: bool = True) -> Write:
        """Corrupt the record that n1 has of a file's only version."""
        write = next(w for w in self.ledger.writes("stored") if w.file.writes == [w])
        key = write.file.key.encode() + b"\0#"
        with self.cluster.destroying(["n1"]) if is_fault else nullcontext():
            assert self.drive.flip_record_bit(Random(1), lambda table, row, value: key in row)
        return write

    def scrub(self, seconds: float = 30) -> None:
        self.cluster.request("n1", "POST", "/v1/background/scrub/hurry")
        self.world.run_for(seconds)

    def leak_chunk(self, write: Write) -> Excuse | None:
        """Put a chunk of a deleted write back on the drive, and return its excuse."""
        digest = self.checks.inspector.contents_by_write[write.number][0]
        chunks = self.world.node("n1").kernel.storage.records.chunks
        self.world.schedule.wait(chunks.write(digest, write.body[: self._plan.chunk_bytes]))
        self._final_check.gone_writes = [write]
        return dict(self._final_check.find_leftovers())[write]

    def check_space(self, write: Write) -> None:
        self._final_check.gone_writes = [write]
        self._final_check.check_space(self._operator)

    def await_health(self) -> bool:
        return self._operator.await_health()

    def check_files(self) -> None:
        self._final_check.run()

    def restore_set_aside(self) -> list[Write]:
        return self._operator.restore_set_aside()

    def check_restored(self, write: Write) -> None:
        self._final_check.check_restored([write])

    def awaits_freeing(self, write: Write) -> bool:
        """Return True if the operator would wait for n1 to free the chunks of a deleted write."""
        self.drive.bytes_max = 1
        description = self._operator.describe_unfreed()
        self.drive.bytes_max = None
        return str(write) in description

    def count_skips(self, invariant: str) -> dict[str, int]:
        return {why: n for (name, why), n in self._tally.skipped.items() if name == invariant}

    def check_report(self, *earlier_steps: str) -> None:
        self._step_counts.update(earlier_steps)
        self._check_report()

    def list_violations(self) -> list[str]:
        return [violation.invariant for violation in self._tally.violations]
