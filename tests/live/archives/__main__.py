"""Runs releases from git's history, and archives what they store."""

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
from tests.live.archives.states import STATE_ARCHIVES
from tests.support.releases import BY_NAME, LAST, Release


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
    if release == LAST:
        empty = list_empty_tables(folder)
        assert not empty, f"No node has a row in {empty}. Add a step to contents.py, or try again."
    pack(release.name, folder, manifest)


async def write_state(name: str, folder: Path) -> None:
    state_class, release = STATE_ARCHIVES[name]
    state = state_class(release, folder, Manifest(release.commit))
    async with state.reserved():
        await state.write()
    pack(name, folder, state.manifest)


async def main(_reactor: object, names: list[str]) -> None:
    for name in names:
        logs = io.StringIO()
        try:
            with TemporaryDirectory() as folder, redirect_stdout(logs):
                if name in BY_NAME:
                    await write_archive(BY_NAME[name], Path(folder))
                else:
                    await write_state(name, Path(folder))
        except Exception:
            print(logs.getvalue())
            raise
        path = archive_of(name)
        print(f"Wrote {path}, {path.stat().st_size // 1000} kB.", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("archives", nargs="+", choices=[*BY_NAME, *STATE_ARCHIVES, "all"])
    chosen = parser.parse_args().archives
    react(main, [[*BY_NAME, *STATE_ARCHIVES] if "all" in chosen else chosen])
