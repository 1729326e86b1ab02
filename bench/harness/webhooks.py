"""A cluster whose buckets can send their events to a receiver (`bench/harness/receiver.py`)."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from bench.harness.clusters import Cluster, running_cluster, scratch_folder
from bench.harness.nodes import Process, free_port, require


@contextmanager
def cluster_with_receiver() -> Iterator[tuple[Cluster, Process]]:
    """Yield three nodes with the webhooks `single`, `batched` and `flaky`, and their receiver."""
    port = free_port()
    url = f"http://127.0.0.1:{port}/"
    webhooks = {
        "single": {"url": url},
        "batched": {"url": url, "records_per_request": 100},
        "flaky": {"url": f"{url}flaky"},
    }
    more = f"events: {json.dumps({'webhooks': webhooks})}\n"
    with scratch_folder() as folder, running_cluster(more=more, s3=True) as cluster:
        command = [sys.executable, "-m", "bench.harness.receiver", str(port)]
        receiver = Process("receiver", command, port, folder)
        try:
            receiver.wait("/", [200])
            yield cluster, receiver
        finally:
            receiver.stop()


def add_webhook(s3_port: int, bucket: str) -> None:
    """Let a bucket send all its events to the webhook of the same name."""
    rule = (
        f"<QueueConfiguration><Queue>arn:dynamo:sqs::{bucket}:webhook</Queue>"
        "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event></QueueConfiguration>"
    )
    body = f"<NotificationConfiguration>{rule}</NotificationConfiguration>"
    require(s3_port, "PUT", f"/{bucket}?notification", body.encode())
