"""The clients that are libraries for Python."""

from collections.abc import Sequence
from datetime import timedelta
from io import BytesIO
from pathlib import Path

from tests.clients.s3_server import S3Server
from tests.clients.usual_work import FileClient


class Boto3(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        self._s3 = server.python("boto3")["client"]

    def upload(self, path: Path, key: str) -> None:
        self._s3.upload_file(str(path), self.bucket, key)

    def download(self, key: str) -> bytes:
        body = BytesIO()
        self._s3.download_fileobj(self.bucket, key, body)
        return body.getvalue()

    def names(self, prefix: str) -> list[str]:
        pages = self._s3.get_paginator("list_objects_v2").paginate(
            Bucket=self.bucket, Prefix=prefix, PaginationConfig={"PageSize": 2}
        )
        return [found["Key"] for page in pages for found in page.get("Contents", ())]

    def delete(self, keys: Sequence[str]) -> None:
        told = self._s3.delete_objects(
            Bucket=self.bucket, Delete={"Objects": [{"Key": key} for key in keys]}
        )
        assert {found["Key"] for found in told["Deleted"]} == set(keys)

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        span = f"bytes={start}-{stop - 1}"
        answer = self._s3.get_object(Bucket=self.bucket, Key=key, Range=span)
        return answer["Body"].read()

    def copy(self, source: str, target: str) -> bool:
        self._s3.copy({"Bucket": self.bucket, "Key": source}, self.bucket, target)
        return True

    def link(self, key: str) -> str:
        return self._s3.generate_presigned_url("get_object", {"Bucket": self.bucket, "Key": key})

    def upload_link(self, key: str) -> str:
        return self._s3.generate_presigned_url("put_object", {"Bucket": self.bucket, "Key": key})


class Libcloud(FileClient):
    """Apache Libcloud, which adds `Version=2006-03-01` to each GET."""

    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        from libcloud.storage.drivers.minio import MinIOStorageDriver

        super().__init__(server, bucket, folder)
        is_secure = server.url.startswith("https:")
        driver = MinIOStorageDriver(
            server.key_id, server.secret, is_secure, "127.0.0.1", server.ports[0]
        )
        self._container = driver.get_container(bucket)

    def upload(self, path: Path, key: str) -> None:
        with path.open("rb") as stream:
            self._container.upload_object_via_stream(stream, key)

    def download(self, key: str) -> bytes:
        return b"".join(self._container.get_object(key).as_stream())

    def names(self, prefix: str) -> list[str]:
        return [each.name for each in self._container.list_objects(prefix)]

    def delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            assert self._container.get_object(key).delete()

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        return b"".join(self._container.get_object(key).range_as_stream(start, stop))


class MinioPython(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        self._client = server.python("minio")["client"]

    def upload(self, path: Path, key: str) -> None:
        self._client.fput_object(self.bucket, key, str(path))

    def download(self, key: str) -> bytes:
        return self.read_range(key, 0, 0)

    def names(self, prefix: str) -> list[str]:
        found = self._client.list_objects(self.bucket, prefix, recursive=True)
        return [each.object_name for each in found]

    def delete(self, keys: Sequence[str]) -> None:
        from minio.deleteobjects import DeleteObject

        assert list(self._client.remove_objects(self.bucket, map(DeleteObject, keys))) == []

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        answer = self._client.get_object(self.bucket, key, start, stop - start)
        try:
            return answer.read()
        finally:
            answer.close()
            answer.release_conn()

    def copy(self, source: str, target: str) -> bool:
        from minio.commonconfig import CopySource

        self._client.copy_object(self.bucket, target, CopySource(self.bucket, source))
        return True

    def link(self, key: str) -> str:
        return self._client.presigned_get_object(self.bucket, key)

    def upload_link(self, key: str) -> str:
        return self._client.presigned_put_object(self.bucket, key)


class S3Fs(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        self._files = server.python("s3fs")["files"]

    def _path(self, key: str) -> str:
        return f"{self.bucket}/{key}"

    def upload(self, path: Path, key: str) -> None:
        self._files.put_file(str(path), self._path(key), chunksize=5 * 1024 * 1024)

    def download(self, key: str) -> bytes:
        return self._files.cat_file(self._path(key))

    def names(self, prefix: str) -> list[str]:
        self._files.invalidate_cache()
        found = self._files.find(self._path(prefix))
        return [path.removeprefix(self._path("")) for path in found]

    def delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            self._files.rm_file(self._path(key))  # `rm` takes [ and * for patterns.

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        return self._files.cat_file(self._path(key), start=start, end=stop)

    def copy(self, source: str, target: str) -> bool:
        self._files.copy(self._path(source), self._path(target))
        return True

    def link(self, key: str) -> str:
        return self._files.sign(self._path(key))


class PyArrow(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        self._files = server.python("pyarrow")["files"]

    def _path(self, key: str) -> str:
        return f"{self.bucket}/{key}"

    def upload(self, path: Path, key: str) -> None:
        with self._files.open_output_stream(self._path(key)) as stream:
            stream.write(path.read_bytes())

    def download(self, key: str) -> bytes:
        with self._files.open_input_stream(self._path(key)) as stream:
            return stream.read()

    def names(self, prefix: str) -> list[str]:
        from pyarrow.fs import FileSelector

        found = self._files.get_file_info(FileSelector(self._path(prefix), recursive=True))
        return sorted(each.path.removeprefix(self._path("")) for each in found if each.is_file)

    def delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            self._files.delete_file(self._path(key))

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        with self._files.open_input_file(self._path(key)) as file:
            return file.read_at(stop - start, start)

    def copy(self, source: str, target: str) -> bool:
        self._files.copy_file(self._path(source), self._path(target))
        return True


class Obstore(FileClient):
    def __init__(self, server: S3Server, bucket: str, folder: Path) -> None:
        super().__init__(server, bucket, folder)
        self._store = server.python("obstore", bucket)["store"]

    def upload(self, path: Path, key: str) -> None:
        self._store.put(key, path, chunk_size=5 * 1024 * 1024)

    def download(self, key: str) -> bytes:
        return bytes(self._store.get(key).bytes())

    def names(self, prefix: str) -> list[str]:
        return sorted(each["path"] for page in self._store.list(prefix) for each in page)

    def delete(self, keys: Sequence[str]) -> None:
        self._store.delete(list(keys))

    def read_range(self, key: str, start: int, stop: int) -> bytes:
        return bytes(self._store.get_range(key, start=start, end=stop))

    def copy(self, source: str, target: str) -> bool:
        self._store.copy(source, target)
        return True

    def link(self, key: str) -> str:
        return self._sign("GET", key)

    def upload_link(self, key: str) -> str:
        return self._sign("PUT", key)

    def _sign(self, method: str, key: str) -> str:
        import obstore

        return obstore.sign(self._store, method, key, timedelta(minutes=5))
