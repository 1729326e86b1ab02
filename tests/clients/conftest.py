"""Clusters with an S3 API, and sample files, for tests with S3 clients.

`make test-clients` installs the clients. Where they are missing, there is nothing to collect here.
"""

import os
import random
from collections.abc import Iterator
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.clients.s3_server import CA_VARIABLES, S3Server, find_installed, start_server, wait_for
from tests.clients.usual_work import ODD_NAMES, Samples
from tests.support.balancers import ON_REQUEST
from tests.support.prerequisites import require

collect_ignore_glob = [] if find_spec("s3fs") else ["test_*.py"]

LARGE_BYTES = 21 * 1024 * 1024
"""Clients upload a file of this size in several parts."""

_numbers = count(1)


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Return a certificate authority that all clients trust, also those in other processes."""
    import trustme

    made = trustme.CA()
    path = tmp_path_factory.mktemp("authority") / "ca.pem"
    made.cert_pem.write_to_path(str(path))
    with pytest.MonkeyPatch.context() as patch:
        for name in CA_VARIABLES:
            patch.setenv(name, str(path))
        find_installed(patch)
        yield made


@pytest.fixture(scope="session", params=["http", "https", *ON_REQUEST])
def server(
    request: pytest.FixtureRequest, authority: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[S3Server]:
    """Return three nodes with `access: keys`, and a key that can make buckets.

    With `BALANCERS="nginx haproxy"` in the environment, all tests also run through those.
    """
    program = "" if request.param in ("http", "https") else request.param
    if program:
        require("linux", program)
    folder = tmp_path_factory.mktemp(request.param)
    certificate = (
        None if request.param == "http" else authority.issue_cert("127.0.0.1", "localhost")
    )
    made = wait_for(start_server(folder, certificate))
    try:
        if program:
            wait_for(made.start_balancer(program, folder, authority.cert_pem.bytes()))
        yield made
        assert made.cluster.tracebacks() == ""
    finally:
        if made.balancer is not None:
            made.balancer.stop()
        wait_for(made.cluster.close())


@pytest.fixture
def bucket(server: S3Server) -> str:
    """Return the name of a new bucket."""
    name = f"bucket-{next(_numbers)}"
    server.s3.create_bucket(Bucket=name)
    return name


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an empty home directory. So the tests use no settings of the user."""
    folder = tmp_path / "home"
    folder.mkdir()
    monkeypatch.setenv("HOME", str(folder))
    for name in [name for name in os.environ if name.startswith("AWS_") and "CA_" not in name]:
        monkeypatch.delenv(name)
    return folder


@pytest.fixture(scope="session")
def samples(tmp_path_factory: pytest.TempPathFactory) -> Samples:
    """Return a large file, and a folder with small ones."""
    folder = tmp_path_factory.mktemp("samples")
    for name in ODD_NAMES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(name.encode())
    large = folder / "large.bin"
    large.write_bytes(random.Random(1).randbytes(LARGE_BYTES))
    return Samples(large, folder)
