"""Counts the syncs of uploads and of a disk recovery, and measures both with slow syncs.

Three nodes store three replicas. Uploads are counted on all nodes, and the recovery on its target,
from the moment it is ready. The second run serializes each node's syncs and adds a delay to them,
as a hard disk does. Requires a C compiler.
"""

import argparse
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import MIB, ROOT, Process, start_nodes, stop_all, wait_until
from bench.harness.refill import has_recovered, is_idle, upload
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish


def count_syncs(folder: Path, nodes: Sequence[Process]) -> int:
    logs = [folder / f"syncs.{pid}" for node in nodes for pid in node.family()]
    return sum(log.stat().st_size for log in logs if log.exists())


def measure(folder: Path, tree: Path, files: int, size: int) -> dict[str, tuple[float, int]]:
    """Return the seconds and the number of syncs of the uploads and of the recovery."""
    nodes = start_nodes(folder, tree=tree)
    try:
        os.sync()  # Beside unwritten data of other programs, the nodes avoid `syncfs`.
        before = count_syncs(folder, nodes)
        seconds = upload(nodes[0], files, size)
        wait_until("all replicas exist", lambda: all(has_recovered(n, files) for n in nodes), 600)
        uploads = seconds, count_syncs(folder, nodes) - before
        target = nodes[-1]
        target.kill()
        shutil.rmtree(folder / target.name)
        wait_until("the cluster is idle", lambda: all(map(is_idle, nodes[:-1])), 60)
        target.restart()
        before = count_syncs(folder, [target])
        seconds = wait_until("it has recovered", lambda: has_recovered(target, files), 3600)
        return {"upload": uploads, "recovery": (seconds, count_syncs(folder, [target]) - before)}
    finally:
        stop_all(nodes)


def measure_with_delay(delay_ms: int, options: argparse.Namespace) -> dict[str, tuple[float, int]]:
    """Run `measure` on new nodes whose syncs are counted and delayed."""
    with scratch_folder() as folder:
        source = ROOT / "bench/harness/slow_syncs.c"
        library = f"{folder}/slow_syncs.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        log = f"{folder}/syncs"
        with patch.dict(os.environ, LD_PRELOAD=library, SYNC_LOG=log, SYNC_DELAY_MS=str(delay_ms)):
            return measure(folder, options.tree, options.files, options.mib * MIB)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=32)
    parser.add_argument("--mib", type=int, default=64, help="the size of each file")
    parser.add_argument("--delay-ms", type=int, default=10)
    parser.add_argument("--delayed-only", action="store_true", help="skip the run without a delay")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the checkout to measure")
    parser.add_argument("--rounds", type=int, default=3)
    add_quick(parser, files=2, mib=4, rounds=1)
    options = parser.parse_args()
    mib = options.files * options.mib
    rows = []
    delays_ms = [options.delay_ms] if options.delayed_only else [0, options.delay_ms]
    for delay_ms in delays_ms:
        rounds = [measure_with_delay(delay_ms, options) for _ in range(options.rounds)]
        for phase in rounds[0]:
            costs = [phases[phase] for phases in rounds]
            rates = [mib / seconds for seconds, _ in costs]
            syncs_per_gib = [syncs * 1024 / mib for _, syncs in costs]
            rows.append((phase, delay_ms, format_range(rates), format_range(syncs_per_gib)))
    title = f"{options.files} files of {options.mib} MiB"
    table = format_table((title, "sync delay, ms", "MiB/s", "syncs per GiB"), rows)
    publish(table, options.page, "syncs")


if __name__ == "__main__":
    main()
