"""Programs for the Python client of any build. The arguments are the addresses of three nodes.

Prints the result or the error of each as JSON. A program may fail with one of the releases.
"""

import json
import socket
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from io import BytesIO
from multiprocessing import get_context

from dynamo.client import Client, Failure
from dynamo.client.node_client import Timing

NODES = sys.argv[1:]
WORKERS = 3


def stretch_timeout(sock, seconds):
    """Keep a loaded machine from causing a failover, which may create siblings."""
    super(socket.socket, sock).settimeout(seconds and 60 * seconds)


socket.socket.settimeout = stretch_timeout


def describe_failure(call):
    try:
        call()
    except Failure as failure:
        return [type(failure).__name__, failure.code, failure.is_temporary]
    raise AssertionError("The call succeeded.")


def store_list_and_delete(client):
    contents = {"a b+%2F?#": b"", "dir/é": b"small", "..": bytes(range(256)) * 2000}
    for key, data in contents.items():
        client.put("app", f"files/{key}", BytesIO(data), content_type="text/csv")
        assert b"".join(client.stream("app", f"files/{key}")) == data
    client.delete("app", "files/dir/é")
    return [
        [entry.key, entry.size, entry.etag, client.get("app", entry.key).siblings[0].content_type]
        for entry in client.list("app", "files/")
    ]


def handle_errors(client):
    client.put("strict", "once", b"", if_absent=True)
    return [
        describe_failure(lambda: client.get("app", "absent")),
        describe_failure(lambda: client.get("absent", "file")),
        describe_failure(lambda: client.put("strict", "once", b"", if_absent=True)),
        describe_failure(lambda: client.create_bucket("app", conflicts="latest")),
    ]


def fail_promptly_or_fail_over(client):
    pauses = []
    timing = Timing(time.monotonic, pauses.append, time.time)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        error = describe_failure(Client(address, timeout=1, timing=timing).buckets)
        buckets = Client([address, *NODES], timing=timing).buckets()
    assert pauses == []
    return [error, buckets]


def update_a_file_of_rclone(client):
    path = "/v1/buckets/app/objects/synced"
    client.request("PUT", path, b"1", {"X-Dynamo-Meta-Mtime": "1700000000"})
    client.update("app", "synced", lambda old: b"2")
    assert "X-Dynamo-Meta-Mtime" not in client.request("GET", path).headers


def use_metadata_ranges_and_owners(client):
    client = Client(NODES, partition_aware=True)
    client.put("app", "notes/a", [b"ab", b"c"], metadata={"modified-by": "ann"}, w=3)
    client.update("app", "notes/a", lambda old: old + b"d")
    return [
        client.stat("app", "notes/a").metadata,
        client.get("app", "notes/a", offset=-2).data.decode(),
        [entry.key for entry in client.list("app", "notes", delimiter="/")],
    ]


def overwrite_and_read(worker):
    client = Client(NODES)
    for number in range(worker):
        client.put("app", f"log/{worker}-{number}", b"earlier work")
    for _ in range(20):
        client.put("app", "status", b"running")
        assert client.get("app", "status").data == b"running"


def share_a_file_between_processes(client):
    with ProcessPoolExecutor(WORKERS, get_context("spawn")) as workers:
        list(workers.map(overwrite_and_read, range(WORKERS)))


def count_in_threads(client):
    def increment(_):
        client.update("strict", "counter", lambda old: b"%d" % (int(old or 0) + 1))

    with ThreadPoolExecutor(WORKERS) as workers:
        list(workers.map(increment, range(12)))
    assert client.get("strict", "counter").data == b"12"


def merge_in_threads(client):
    def merge(contents):
        return bytes(sorted(set(b"".join(contents))))

    def add(item):
        client.update("app", "cart", lambda old: (old or b"") + bytes([item]), merge)

    with ThreadPoolExecutor(WORKERS) as workers:
        list(workers.map(add, range(12)))
    return list(merge(sibling.data for sibling in client.get("app", "cart").siblings))


def delete_a_bucket(client):
    client.create_bucket("scratch", quorum="strict")
    client.put("scratch", "file", b"text")
    client.delete_bucket("scratch")
    return client.request("GET", "/v1/buckets/scratch", accept=(404,)).status


def main():
    results = {}
    with Client(NODES) as client:
        client.create_bucket("app", quorum="strict")
        client.create_bucket("strict", conflicts="latest", quorum="strict")
        for program in (
            store_list_and_delete,
            handle_errors,
            fail_promptly_or_fail_over,
            update_a_file_of_rclone,
            use_metadata_ranges_and_owners,
            share_a_file_between_processes,
            count_in_threads,
            merge_in_threads,
            delete_a_bucket,
        ):
            try:
                results[program.__name__] = {"result": program(client)}
            except Exception:
                results[program.__name__] = {"error": traceback.format_exc()}
        for bucket in ("app", "strict", "scratch"):
            # Unlike `recursive`, every build takes `purge`.
            path = f"/v1/buckets/{bucket}?purge=true"
            client.request("DELETE", path, headers={"Dynamo-Manage": "true"}, accept=(404,))
    print(json.dumps(results))


if __name__ == "__main__":
    main()
