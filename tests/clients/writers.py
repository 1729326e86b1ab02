"""Programs that write to one table or array at the same time as others, and read it back.

    python -m tests.clients.writers PROGRAM BUCKET create|read|NUMBER

They get the address and the key from the variables of the AWS SDKs, and have no other settings. A
writer adds the numbers of `share(NUMBER)`, one commit for each. `read` prints all numbers as JSON.
"""

import json
import os
import sys
from contextlib import suppress

WRITERS, COMMITS = 6, 10
ALL = WRITERS * COMMITS


def share(writer: int) -> range:
    """Return the numbers that a writer adds. All writers have 1 to `ALL`."""
    return range(writer + 1, ALL + 1, WRITERS)


def table_of(numbers: list[int]):
    import pyarrow as pa

    return pa.table({"number": pa.array(numbers, pa.int64())})


class DeltaLake:
    def __init__(self, bucket: str) -> None:
        import deltalake

        self.library, self.url = deltalake, f"s3://{bucket}/table"

    def create(self) -> None:
        self.library.DeltaTable.create(self.url, table_of([]).schema)

    def add(self, number: int) -> None:
        # The library gives up after it has lost 15 races in a row. It has then committed nothing.
        for _ in range(ALL // 15):
            with suppress(self.library.exceptions.CommitFailedError):
                self.library.write_deltalake(self.url, table_of([number]), mode="append")
                return
        raise AssertionError("more conflicts than commits")

    def read(self) -> list[int]:
        table = self.library.DeltaTable(self.url)
        return table.to_pyarrow_table(engine="datafusion")["number"].to_pylist()


class Lance:
    def __init__(self, bucket: str) -> None:
        import lance

        self.library, self.url = lance, f"s3://{bucket}/table.lance"

    def create(self) -> None:
        self.library.write_dataset(table_of([]), self.url)

    def add(self, number: int) -> None:
        # The library's backoff grows with the latency of its first attempt, and it gives up after
        # 30 seconds. It has then lost a race to another writer, and committed nothing.
        for _ in range(ALL):
            try:
                self.library.write_dataset(table_of([number]), self.url, mode="append")
            except OSError as error:
                if "Too many concurrent writers" not in str(error):
                    raise
            else:
                return
        raise AssertionError("more conflicts than commits")

    def read(self) -> list[int]:
        return self.library.dataset(self.url).to_table()["number"].to_pylist()


class Icechunk:
    """Each commit moves the branch, with `If-Match`. A writer that loses begins again."""

    def __init__(self, bucket: str) -> None:
        import icechunk
        import zarr

        self.library, self.zarr = icechunk, zarr
        url = os.environ["AWS_ENDPOINT_URL"]
        self.storage = icechunk.s3_storage(
            bucket=bucket, prefix="repo", endpoint_url=url, allow_http=True, force_path_style=True
        )

    def create(self) -> None:
        session = self.library.Repository.create(self.storage).writable_session("main")
        self.zarr.create_array(session.store, name="a", shape=(ALL,), dtype="int32")
        session.commit("create")

    def add(self, number: int) -> None:
        repository = self.library.Repository.open(self.storage)
        for _ in range(ALL):  # Each loss is the commit of another writer.
            session = repository.writable_session("main")
            self.zarr.open_array(session.store, path="a")[number - 1] = number
            try:
                session.commit(f"add {number}")
            except self.library.ConflictError:
                continue
            return
        raise AssertionError("more conflicts than commits")

    def read(self) -> list[int]:
        session = self.library.Repository.open(self.storage).readonly_session("main")
        return self.zarr.open_array(session.store, path="a", mode="r")[:].tolist()


class TensorStore:
    """All numbers lie in one chunk, which each writer reads and replaces with `If-Match`."""

    def __init__(self, bucket: str) -> None:
        import tensorstore

        self.library = tensorstore
        place = {"driver": "s3", "bucket": bucket, "endpoint": os.environ["AWS_ENDPOINT_URL"]}
        self.spec = {"driver": "zarr3", "kvstore": {**place, "path": "array/"}}

    def create(self) -> None:
        self.library.open(self.spec, create=True, dtype=self.library.int32, shape=[ALL]).result()

    def add(self, number: int) -> None:
        self.library.open(self.spec).result()[number - 1].write(number).result()

    def read(self) -> list[int]:
        return self.library.open(self.spec).result().read().result().tolist()


class Zarr:
    """Each number is an array in one group. All writers make that group, with `If-None-Match`."""

    def __init__(self, bucket: str) -> None:
        import zarr
        from obstore.store import S3Store

        self.library, self.store = zarr, zarr.storage.ObjectStore(S3Store(bucket))

    def create(self) -> None:
        self.library.create_group(self.store)

    def add(self, number: int) -> None:
        self.library.create_array(self.store, name=f"all/{number}", shape=(1,), dtype="int32")[
            0
        ] = number

    def read(self) -> list[int]:
        group = self.library.open_group(self.store, path="all", mode="r")
        return [int(array[0]) for _, array in group.arrays()]


PROGRAMS = {each.__name__: each for each in (DeltaLake, Lance, Icechunk, TensorStore, Zarr)}

if __name__ == "__main__":
    name, bucket, job = sys.argv[1:]
    program = PROGRAMS[name](bucket)
    if job == "create":
        program.create()
    elif job == "read":
        print(json.dumps(program.read()), flush=True)
    else:
        print("ready", flush=True)
        sys.stdin.read()  # All writers begin at once.
        for number in share(int(job)):
            program.add(number)
    # Skip the interpreter's finalization, during which the Tokio threads of these libraries can
    # abort the process (PyO3/pyo3-async-runtimes#40).
    os._exit(0)
