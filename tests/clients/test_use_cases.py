"""Tests that each S3 client can do what people use it for."""

import io
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.clients.commands import save_settings
from tests.clients.s3_server import S3Server, run
from tests.clients.usual_work import Samples, fetch

pytestmark = [pytest.mark.live, pytest.mark.slow]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a folder with files and folders in it."""
    made = tmp_path / "photos"
    for name in ("a.txt", "2026/b c.txt", "2026/05/ü.txt"):
        path = made / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"This is {name}.")
    return made


def contents(folder: Path) -> dict[str, bytes]:
    """Return the content of all files below a folder, by name."""
    found = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in found}


def test_the_aws_command_keeps_a_folder_in_sync(
    server: S3Server, bucket: str, folder: Path, tmp_path: Path
) -> None:
    save_settings(server, "aws")
    aws = "aws", "--profile", "dynamo", "s3"
    run(*aws, "sync", folder, f"s3://{bucket}/photos")
    (folder / "a.txt").unlink()
    (folder / "2026/b c.txt").write_text("This has changed.")
    said = run(*aws, "sync", "--no-progress", "--delete", folder, f"s3://{bucket}/photos")
    assert sorted(line.partition(":")[0] for line in said.splitlines()) == ["delete", "upload"]
    run(*aws, "sync", f"s3://{bucket}/photos", tmp_path / "back")
    assert contents(tmp_path / "back") == contents(folder)
    run(*aws, "rb", "--force", f"s3://{bucket}")
    assert bucket not in run(*aws, "ls")


def test_rclone_keeps_a_folder_in_sync(
    server: S3Server, bucket: str, folder: Path, tmp_path: Path
) -> None:
    save_settings(server, "rclone")
    run("rclone", "sync", folder, f"dynamo:{bucket}/photos")
    (folder / "a.txt").unlink()
    (folder / "2026/b c.txt").write_text("This has changed.")
    run("rclone", "sync", folder, f"dynamo:{bucket}/photos")
    run("rclone", "check", "--download", folder, f"dynamo:{bucket}/photos")
    run("rclone", "copy", f"dynamo:{bucket}/photos", tmp_path / "back")
    assert contents(tmp_path / "back") == contents(folder)
    assert json.loads(run("rclone", "size", "--json", f"dynamo:{bucket}"))["count"] == 2
    run("rclone", "purge", f"dynamo:{bucket}")
    assert bucket not in run("rclone", "lsd", "dynamo:")


def test_s3cmd_keeps_a_folder_in_sync_and_describes_files(
    server: S3Server, bucket: str, folder: Path, tmp_path: Path
) -> None:
    save_settings(server, "s3cmd")
    run("s3cmd", "sync", f"{folder}/", f"s3://{bucket}/photos/")
    (tmp_path / "back").mkdir()
    run("s3cmd", "sync", f"s3://{bucket}/photos/", f"{tmp_path}/back/")
    assert contents(tmp_path / "back") == contents(folder)
    assert "File size: 14" in run("s3cmd", "info", f"s3://{bucket}/photos/a.txt")
    assert "Location:  us-east-1" in run("s3cmd", "info", f"s3://{bucket}")
    run("s3cmd", "rb", "--recursive", "--force", f"s3://{bucket}")
    assert bucket not in run("s3cmd", "ls")


def test_curl_uploads_and_downloads(
    server: S3Server, bucket: str, samples: Samples, tmp_path: Path
) -> None:
    upload = server.settings("curl", bucket)
    shutil.copy(samples.large, tmp_path / "cat.jpg")
    run("sh", "-ec", upload, cwd=tmp_path)
    download = upload.replace("--upload-file cat.jpg", "--output back.jpg")
    run("sh", "-ec", download, cwd=tmp_path)
    assert (tmp_path / "back.jpg").read_bytes() == samples.large.read_bytes()


def test_restic_backs_up_and_restores(
    server: S3Server, bucket: str, folder: Path, samples: Samples, tmp_path: Path
) -> None:
    (folder / "large.bin").write_bytes(samples.large.read_bytes())
    # Restic makes the bucket itself.
    script = (
        server.settings("restic", f"{bucket}-backup")
        + """\
export RESTIC_PASSWORD=secret
restic init
restic backup .
echo more > more.txt
restic backup .
restic check --read-data
restic restore latest --target ../back
restic forget --keep-last 1 --prune
restic check --read-data
"""
    )
    run("sh", "-ec", script, cwd=folder)
    assert contents(tmp_path / "back") == contents(folder)


def test_boto3_preserves_object_metadata(server: S3Server, bucket: str) -> None:
    s3 = server.python("boto3")["client"]
    s3.upload_fileobj(
        io.BytesIO(b"a page"),
        bucket,
        "index.html",
        ExtraArgs={
            "ContentType": "text/html",
            "CacheControl": "no-store",
            "Metadata": {"by": "me"},
        },
    )
    told = s3.head_object(Bucket=bucket, Key="index.html")
    kept = told["ContentType"], told["CacheControl"], told["Metadata"], told["ContentLength"]
    assert kept == ("text/html", "no-store", {"by": "me"}, 6)
    with pytest.raises(s3.exceptions.NoSuchKey):
        s3.get_object(Bucket=bucket, Key="nothing")
    with pytest.raises(s3.exceptions.NoSuchBucket):
        s3.list_objects_v2(Bucket="no-such-bucket")


def test_minio_uploads_a_stream_of_unknown_length_and_joins_files(
    server: S3Server, bucket: str, samples: Samples
) -> None:
    from minio.commonconfig import ComposeSource

    client = server.python("minio")["client"]
    large = samples.large.read_bytes()
    client.put_object(bucket, "stream", io.BytesIO(large), -1, part_size=5 * 1024 * 1024)
    sources = [ComposeSource(bucket, "stream"), ComposeSource(bucket, "stream")]
    client.compose_object(bucket, "twice", sources)
    assert client.get_object(bucket, "twice").read() == large * 2


def test_s3fs_provides_file_access(server: S3Server, bucket: str) -> None:
    files = server.python("s3fs")["files"]
    with files.open(f"{bucket}/table.csv", "w") as file:
        file.writelines(f"{number},{number * number}\n" for number in range(100_000))
    with files.open(f"{bucket}/table.csv", "rb") as file:
        file.seek(-18, io.SEEK_END)
        assert file.read() == b"99999,9999800001\n"[-18:].rjust(18, b"\n")
    files.mv(f"{bucket}/table.csv", f"{bucket}/old/table.csv")
    assert files.ls(bucket) == [f"{bucket}/old"]
    assert files.info(f"{bucket}/old/table.csv")["size"] > 1_000_000
    files.rm(bucket, recursive=True)
    assert not files.exists(bucket)


def test_pyarrow_reads_a_part_of_a_data_set(server: S3Server, bucket: str) -> None:
    import pyarrow as pa
    from pyarrow import dataset

    files = server.python("pyarrow")["files"]
    table = pa.table({"year": [2025, 2025, 2026], "count": [1, 2, 3]})
    where = {"filesystem": files, "format": "parquet", "partitioning": ["year"]}
    dataset.write_dataset(table, f"{bucket}/table", **where)
    found = dataset.dataset(f"{bucket}/table", **where)
    assert found.to_table(filter=dataset.field("year") == 2025)["count"].to_pylist() == [1, 2]


def test_obstore_streams_a_file(server: S3Server, bucket: str, samples: Samples) -> None:
    import obstore

    store = server.python("obstore", bucket)["store"]
    large = samples.large.read_bytes()
    with obstore.open_writer(store, "stream", buffer_size=5 * 1024 * 1024) as writer:
        for start in range(0, len(large), 1_000_000):
            writer.write(large[start : start + 1_000_000])
    assert b"".join(bytes(piece) for piece in store.get("stream")) == large
    assert store.head("stream")["size"] == len(large)


def test_deltalake_reads_a_table(server: S3Server, bucket: str, tmp_path: Path) -> None:
    import pyarrow as pa
    from deltalake import write_deltalake

    for number in range(3):
        write_deltalake(str(tmp_path / "TABLE"), pa.table({"number": [number]}), mode="append")
    for name, content in contents(tmp_path / "TABLE").items():
        server.s3.put_object(Bucket=bucket, Key=f"TABLE/{name}", Body=content)
    table = server.python("deltalake", bucket)["table"]
    assert table.version() == 2
    assert sorted(table.to_pyarrow_table(engine="datafusion")["number"].to_pylist()) == [0, 1, 2]


def test_django_stores_uploads(server: S3Server, bucket: str) -> None:
    from django.conf import settings
    from django.core.files.base import ContentFile
    from django.core.files.storage.handler import StorageHandler

    if not settings.configured:
        settings.configure()
    storage: Any = StorageHandler(server.python("django", bucket)["STORAGES"])["default"]
    name = storage.save("photos/cat.jpg", ContentFile(b"a cat"))
    assert storage.save("photos/dog.jpg", ContentFile(b"a dog")) == "photos/dog.jpg"
    assert storage.listdir("photos") == ([], ["cat.jpg", "dog.jpg"])
    assert (storage.size(name), storage.open(name).read()) == (5, b"a cat")
    assert fetch(storage.url(name)) == b"a cat"
    storage.delete(name)
    assert not storage.exists(name)
