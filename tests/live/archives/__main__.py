"""Runs releases from git's history, and archives what they store."""

from __future__ import annotations

import argparse
import io
import time
from contextlib import redirect_stdout
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet.task import react

from tests.live.archives.contents import Contents
from tests.live.archives.deployment import DISKS, Deployment, stop
from tests.live.archives.packing import Manifest, archive_of, list_empty_tables, pack
from tests.support.releases import BY_NAME, RELEASES, Release


async def write_archive(release: Release, folder: Path) -> None:
    manifest = Manifest(release.commit)
    deployment = Deployment(release, folder, manifest)
    cluster = deployment.main.cluster
    for disk in DISKS:
        (folder / disk).mkdir()
    for node in deployment.nodes:
        node.code = release.code
    async with deployment.reserved():
        await cluster.start()
        await deployment.main.wait_for_members()
        await Contents(deployment).write()
        # One directory is left as after a crash.
        cluster["n2"].kill()
        await stop(cluster["n1"])
    manifest.stopped_at = time.time()
    if release == RELEASES[-1]:
        empty = list_empty_tables(folder)
        assert not empty, f"No node has a row in {empty}. Add a step to contents.py, or try again."
    pack(release, folder, manifest)


async def main(_reactor: object, releases: list[Release]) -> None:
    for release in releases:
        logs = io.StringIO()
        try:
            with TemporaryDirectory() as folder, redirect_stdout(logs):
                await write_archive(release, Path(folder))
        except Exception:
            print(logs.getvalue())
            raise
        path = archive_of(release)
        print(f"Wrote {path}, {path.stat().st_size // 1000} kB.", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("releases", nargs="+", choices=[*BY_NAME, "all"])
    names = parser.parse_args().releases
    react(main, [[each for each in RELEASES if each.name in names or "all" in names]])
