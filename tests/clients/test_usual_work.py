"""Tests that S3 clients do their usual work without a fault."""

from pathlib import Path

import pytest

from tests.clients.commands import Aws, Rclone, S3Cmd
from tests.clients.libraries import Boto3, Libcloud, MinioPython, Obstore, PyArrow, S3Fs
from tests.clients.s3_server import S3Server
from tests.clients.usual_work import FileClient, Samples, do_usual_work

pytestmark = [pytest.mark.live, pytest.mark.slow]


@pytest.mark.parametrize(
    "kind", [Aws, Boto3, Libcloud, MinioPython, Obstore, PyArrow, Rclone, S3Cmd, S3Fs]
)
def test_client_completes_the_standard_workload(
    kind: type[FileClient], server: S3Server, bucket: str, samples: Samples, tmp_path: Path
) -> None:
    folder = tmp_path / "work"
    folder.mkdir()
    do_usual_work(kind(server, bucket, folder), samples)


@pytest.mark.parametrize("kind", [Boto3, Rclone])
@pytest.mark.parametrize("server", ["nginx", "haproxy"], indirect=True)
def test_the_workload_completes_through_a_balancer(
    kind: type[FileClient], server: S3Server, bucket: str, samples: Samples, tmp_path: Path
) -> None:
    test_client_completes_the_standard_workload(kind, server, bucket, samples, tmp_path)
