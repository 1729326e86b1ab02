"""Tests that programs which rely on conditional writes lose nothing when several write at once."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.clients.s3_server import COMMAND_S, S3Server, run
from tests.clients.usual_work import Samples
from tests.clients.writers import ALL, PROGRAMS, WRITERS
from tests.support.processes import ROOT

pytestmark = [pytest.mark.live, pytest.mark.slow]


def variables(server: S3Server, node: int = 0) -> dict[str, str]:
    """Return the variables that docs/reference/s3.md names, with the address of one node."""
    port = server.ports[node % len(server.ports)]
    return {
        "AWS_ENDPOINT_URL": f"{server.url.rpartition(':')[0]}:{port}",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": server.key_id,
        "AWS_SECRET_ACCESS_KEY": server.secret,
        "AWS_ALLOW_HTTP": "true",
    }


@pytest.fixture
def bucket(bucket: str, server: S3Server) -> str:
    """Return a new bucket. Of the two servers, one gets a bucket with versioning."""
    if server.url.startswith("https"):
        server.s3.put_bucket_versioning(
            Bucket=bucket, VersioningConfiguration={"Status": "Enabled"}
        )
    return bucket


@pytest.mark.parametrize("program", PROGRAMS)
def test_six_writers_lose_no_commit(
    server: S3Server, bucket: str, program: str, tmp_path: Path
) -> None:
    """The writers are processes, two for each node."""
    command = sys.executable, "-m", "tests.clients.writers", program, bucket
    places = [{**os.environ, **variables(server, node)} for node in range(WRITERS)]
    run(*command, "create", cwd=ROOT, env=places[0])
    with ExitStack() as stack:
        errors = stack.enter_context((tmp_path / "errors").open("wb"))
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        writers = []
        for number, env in enumerate(places):
            started = subprocess.Popen(
                (*command, str(number)), cwd=ROOT, env=env, stderr=errors, **pipes
            )
            writers.append(stack.enter_context(started))
            stack.callback(started.kill)
        for writer in writers:
            writer.stdout.readline()
        for writer in writers:
            writer.stdin.close()
        statuses = [writer.wait(COMMAND_S) for writer in writers]
    assert statuses == [0] * WRITERS, (tmp_path / "errors").read_text()[-3000:]
    numbers = json.loads(run(*command, "read", cwd=ROOT, env=places[1]))
    assert sorted(numbers) == list(range(1, ALL + 1))


def test_a_new_writer_of_slatedb_fences_the_others(
    server: S3Server, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each writer opens the database through another node, while the one before still writes."""
    from slatedb.uniffi import DbBuilder, Error, ObjectStore

    stored: list[bytes] = []

    async def open_at(node: int) -> Any:
        for name, value in variables(server, node).items():
            monkeypatch.setenv(name, value)
        return await DbBuilder("db", ObjectStore.resolve(f"s3://{bucket}")).build()

    async def write(db: Any, node: int, has_stored: asyncio.Event) -> None:
        for number in range(100_000):
            key = b"%d-%d" % (node, number)
            await db.put(key, key)
            await db.flush()
            stored.append(key)
            has_stored.set()

    async def write_until_fenced(db: Any, node: int, has_stored: asyncio.Event) -> None:
        with pytest.raises(Error.Closed, match="FENCED"):
            await write(db, node, has_stored)

    async def work() -> None:
        writers = []
        for node in range(WRITERS):
            has_stored = asyncio.Event()
            db = await open_at(node)
            writers.append(asyncio.create_task(write_until_fenced(db, node, has_stored)))
            await has_stored.wait()
        last = await open_at(0)
        await asyncio.gather(*writers)
        assert [await last.get(key) for key in stored] == stored
        await last.shutdown()

    asyncio.run(asyncio.wait_for(work(), COMMAND_S))


def test_clients_learn_that_a_large_upload_was_rejected(
    server: S3Server, bucket: str, samples: Samples
) -> None:
    """The node answers before it has read the body. obstore sends it without asking first."""
    from obstore.exceptions import AlreadyExistsError, PreconditionError

    large, store = samples.large.read_bytes(), server.python("obstore", bucket)["store"]
    store.put("k", b"first")
    for _ in range(5):
        with pytest.raises(server.s3.exceptions.ClientError, match="PreconditionFailed") as refusal:
            server.s3.put_object(Bucket=bucket, Key="k", Body=large, IfNoneMatch="*")
        assert refusal.value.response["ResponseMetadata"]["RetryAttempts"] == 0
        with pytest.raises(AlreadyExistsError):
            store.put("k", large, mode="create")
        with pytest.raises(PreconditionError):
            store.put("k", large, mode={"e_tag": '"other"'})
    assert bytes(store.get("k").bytes()) == b"first"
