"""Supervisor messages survive their encoding, also between releases."""

import json
from pathlib import Path

import pytest

from dynamo.api.problems import Remedy
from dynamo.config import build
from dynamo.config.first_start import prepare_secrets
from dynamo.features.multicore import supervisor_messages as messages
from dynamo.features.multicore.supervisor_codec import (
    FrameReader,
    IncompatibleMessage,
    decode,
    encode,
    frame,
)
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.ops.problems.rules.snapshot import Problem

DISK = HostDisk(1, 1 << 40, 2, "/mnt/\udcff", "leaves", "is read-only")
PROBLEM = Problem("code", "bad", "n1", "says", "means", (Remedy("text", "command"),), True)
REPORTS = [
    messages.ProcessStatus(PROBLEM, True, 7001, frozenset({0, 1}), (DISK,)),
    messages.ProcessStatus(None, False, 7001, frozenset()),
    messages.CannotStart("é"),
    messages.Left(True, False),
    messages.Present(),
    messages.Closed(),
    messages.Finished(),
]
SETTINGS = {
    "listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001", "s3": "[::1]:9001"},
    "cluster": {"secret": ["k3Jd9sQ0vXb7Lm2Pz8Rt5Yw1Nc4Hf6Ga", None]},
    "events": {"webhooks": {"hook": {"url": "http://127.0.0.1:8080/", "token": "token"}}},
    "repair": {"scrub_interval": 1000, "scrub_bytes_per_second": 10**7},
    "log": {"audit": "audit.log"},
}


@pytest.fixture
def commands(tmp_path):
    host = prepare_secrets(build(SETTINGS, base=tmp_path, host_name="n1"), bytes)
    own_disk = messages.OwnDisk(Path("/mnt"), "id")
    return [
        messages.Start(host, 1, True, "token", (DISK,), own_disk, ((("::1", 9001), [5, 6]),)),
        messages.DiskNews((DISK,)),
        messages.Retire(),
        messages.Listen((1,)),
        messages.RollCall(2),
        messages.LogFault("x"),
        messages.Stop(),
    ]


def test_messages_arrive_unchanged_byte_by_byte(commands):
    stream = b"".join(frame(encode(each)) for each in commands + REPORTS)
    reader = FrameReader()
    received = [decode(each) for byte in stream for each in reader.feed(bytes([byte]))]
    assert received == commands + REPORTS


def test_unknown_types_and_fields_are_ignored():
    assert decode(b'{"version": 1, "type": "New", "fields": {}}') is None
    assert decode(b'{"version": 1, "type": "Stop", "fields": {"new": 1}}') == messages.Stop()


def test_only_a_refusal_is_understood_in_another_version():
    assert decode(b'{"version": 2, "type": "CannotStart", "fields": {"why": "x"}}').why == "x"
    with pytest.raises(IncompatibleMessage, match="Restart the node"):
        decode(b'{"version": 2, "type": "Stop", "fields": {}}')


def test_default_settings_are_omitted_and_unknown_ones_refused(commands):
    content = json.loads(encode(commands[0]))
    config = content["fields"]["host"]["config"]
    assert "limits" not in config
    config["limits"] = {"added_later": 1}
    with pytest.raises(IncompatibleMessage, match="added_later"):
        decode(json.dumps(content).encode())
