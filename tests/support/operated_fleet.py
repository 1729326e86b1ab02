"""Simulated machines with measured disks, on which tests store files and run `dynamo` commands."""

import json
from collections.abc import Iterable
from hashlib import shake_128

from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from tests.support.commanded_cluster import CommandedCluster
from tests.support.rebuild_fleet import RebuildScenarioCluster

FILE_BYTES = 6 * CHUNK_BYTES


def make_paths(prefix: str, count: int) -> list[str]:
    return [f"b/{prefix}{number}" for number in range(count)]


def make_content(path: str) -> bytes:
    return shake_128(path.encode()).digest(FILE_BYTES)


class OperatedFleet(RebuildScenarioCluster, CommandedCluster):
    transcript = ""

    def say(self, line: str, exit_code: int | None = None) -> str:
        """Run a command through n1, and return its output on one line."""
        result = self.dynamo(line, "n1")
        assert exit_code in (None, result.exit_code), self.transcript
        return " ".join(result.output.split())

    def store(self, paths: Iterable[str], machine: int = 1, **options: str) -> None:
        for path in paths:
            self.put(machine, path, make_content(path), **options)

    def list_unreadable(self, paths: Iterable[str]) -> list[str]:
        return [path for path in paths if self.get(1, path).body != make_content(path)]

    def set_code(self, code: str) -> None:
        options = {} if code == "off" else {"after_s": 0}
        body = json.dumps({"code": code, "force": True, **options}).encode()
        assert self.send(1, request_bytes(b"PUT", b"/v1/buckets/b/code", [], body)).status == 200
