"""A cluster that `dynamo aside` operates through n1."""

import json
from io import BytesIO
from pathlib import Path

import pytest
from urllib3 import HTTPResponse

from dynamo.client.transport import ConnectionPools, StreamedResponse
from dynamo.features.aside import service
from tests.cli.conftest import _own_environment  # noqa: F401
from tests.support.cluster import API_PORT, body_of
from tests.support.s3 import MIB, S3Cluster
from tests.support.scripted_node import run_command

ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
LARGE = body_of(MIB + 1000)


class Store(S3Cluster):
    def api(self, method, path, body=b""):
        answer = self.ask(method, path, body, port=API_PORT)
        return answer.status, json.loads(answer.body or "null")

    def dynamo(self, *arguments):
        return run_command(*arguments, url="http://127.0.0.1:8001")

    def export(self, folder: Path, *options):
        """Return the result, and the index with the content of each file."""
        result = self.dynamo("aside", "export", "n2", str(folder), *options)
        index = [json.loads(line) for line in (folder / "index.jsonl").read_text().splitlines()]
        for file in index:
            file["content"] = (folder / file["path"]).read_bytes() if "path" in file else None
        return result, index


@pytest.fixture
def store(monkeypatch) -> Store:
    store = Store()
    store.make_bucket()

    def send(pools, node, method, target, headers, body, *_):
        fields = {name: value for name, value in headers.items() if name != "Content-Length"}
        answer = store.ask(method, target, b"".join(body or ()), fields, port=API_PORT)
        raw = HTTPResponse(
            BytesIO(answer.body), answer.headers, answer.status, preload_content=False
        )
        return StreamedResponse(node, raw)

    monkeypatch.setattr(ConnectionPools, "send", send)
    monkeypatch.setattr("os.sync", lambda: None)
    monkeypatch.setattr(service, "PAGE_FILES", 3)
    return store
