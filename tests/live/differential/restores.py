"""Restores two snapshots into versioned buckets in use. Each file has its own seeded history."""

import json
from random import Random
from typing import NamedTuple

from tests.live.differential.jobs import send_file
from tests.live.differential.node import ADMIN_TOKEN, Node, RunCommand, api_request
from tests.live.differential.outcomes import Facts, Outcome, flatten

FILES_PER_SEED = 30
ORIGINAL = "original"
IDLE, PROBED, USED = STANDBYS = ("idle", "probed", "used")
"""Nobody writes to the first. The second gets one unrelated file, and the third any writes."""

_STEPS = ("", "", "put", "delete", "delete+put", "put+delete")


class History(NamedTuple):
    """The writes of one file."""

    first: str
    """In the original, before the first snapshot."""

    early: str
    """In the standby `used`, before those of `second`."""

    second: str
    """In the original, before the second snapshot."""

    late: str
    """In the original and in `used`, after the second snapshot."""

    @property
    def name(self) -> str:
        return ",".join(f"{field}={steps}" for field, steps in self._asdict().items())


class Restore(NamedTuple):
    bucket: str
    options: str = ""


_RESTORES = (
    *map(Restore, (ORIGINAL, *STANDBYS)),
    Restore(ORIGINAL, "--overwrite --json"),
    Restore(USED, "--overwrite --json"),
)


def draw_histories(seed: int) -> list[History]:
    random = Random(seed)
    firsts = ("", "put", "put", "put", "put+put", "put+delete")
    uses = ("", "", "", "put", "delete")
    choices = (firsts, uses, _STEPS, uses)
    return sorted({History(*map(random.choice, choices)) for _ in range(FILES_PER_SEED)})


def run_restores(seed: int, node: Node) -> dict[Restore, Outcome]:
    histories = draw_histories(seed)

    def write(bucket: str, stage: str) -> None:
        for history in histories:
            for number, step in enumerate(filter(None, getattr(history, stage).split("+"))):
                content = f"{stage} {number}" if step == "put" else ""
                send_file(node, step.upper(), f"{bucket}/{history.name}", content)

    def require(line: str) -> None:
        status, _, errors = run(line.split(), ADMIN_TOKEN)
        assert status == 0, errors

    node.require(api_request(f"PUT /v1/buckets/{ORIGINAL}", {"conflicts": "latest"}))
    node.require(api_request(f"PUT /v1/buckets/{ORIGINAL}/settings", {"versioning": "on"}))
    with node.start_commands(node.folder, DYNAMO_BACKUP_PASSPHRASE="k7Qv2xp of the backup") as run:
        write(ORIGINAL, "first")
        require("backup make saved")
        for bucket in STANDBYS:
            require(f"backup restore saved {ORIGINAL} --as {bucket}")
        write(USED, "early")
        write(ORIGINAL, "second")
        require("backup make saved")
        send_file(node, "PUT", f"{PROBED}/monitor", "ok")
        write(USED, "late")
        write(ORIGINAL, "late")
        return {case: _restore(run, node, case) for case in _RESTORES}


def _restore(run: RunCommand, node: Node, case: Restore) -> Outcome:
    name = ["--as", case.bucket] if case.bucket != ORIGINAL else []
    arguments = ["backup", "restore", "saved", ORIGINAL, *name, "--yes", *case.options.split()]
    status, output, errors = run(arguments, ADMIN_TOKEN)
    printed = flatten(json.loads(output)) if "--json" in case.options else [("", output)]
    facts = {f"line {name}": value for name, value in printed} | _list_histories(node, case.bucket)
    return Outcome(status == 0, status, facts, errors)


def _list_histories(node: Node, bucket: str) -> Facts:
    """Return the versions of each file, beginning with the current one."""
    listing = node.require(api_request(f"GET /v1/buckets/{bucket}/versions")).json()
    assert not listing.get("next")
    facts = {}
    for entry in listing["versions"]:
        facts.setdefault(f"file {entry['key']}", []).append((entry["etag"] or "marker")[:8])
    return facts
