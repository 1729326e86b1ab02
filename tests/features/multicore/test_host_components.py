"""Tests of the parts of a host with several processes, without any process."""

import errno
import json
import os
import socket
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from prometheus_client.parser import text_string_to_metric_families

from dynamo import log
from dynamo.config import Address, Config, ConfigError, build, cores, parsing
from dynamo.config.machine_check import check_usable
from dynamo.config.member_settings import member_config
from dynamo.features.multicore import directories, ports
from dynamo.features.multicore.log_relay import LogRelay
from dynamo.features.multicore.processes import merge_metrics_pages
from dynamo.kernel.metrics import Gauge, Metrics
from dynamo.kernel.peers.member_tls import certified_names
from dynamo.kernel.wire.member_certificates import member_common_name
from tests.support.processes import free_ports

MIB = 1 << 20


def host_config(processes: object, cluster: int = 7001, api: int = 8001, **more: Any) -> Config:
    listen = {"api": f"127.0.0.1:{api}", "cluster": f"127.0.0.1:{cluster}"}
    return build({"node": {"processes": processes}, "listen": listen, **more})


def test_the_members_of_a_host_share_its_limits_and_have_ports_of_their_own() -> None:
    """With one process, the member's configuration is that of the node."""
    host = host_config(4, advertise={"cluster": "a.example:17001"})
    members = [member_config(host, index) for index in range(4)]
    assert sum(member.limits.memory_bytes for member in members) == host.limits.memory_bytes
    assert sum(member.limits.connections for member in members) == host.limits.connections
    assert [member.advertise.cluster.port for member in members] == [17001, 17011, 17021, 17031]
    assert {member.listen.api for member in members} == {host.listen.api}
    assert len({member.node.data_dir for member in members}) == 4
    assert members[3].host_names == host.host_names
    assert member_config(host_config(1), 0) == host_config(1)


def test_the_memory_suffices_for_all_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The default grows with them. A given limit bounds `auto`, and refuses a number."""
    monkeypatch.setattr(parsing, "count_cores", lambda: 16)
    monkeypatch.setattr(parsing, "find_memory_limit", lambda: None)
    assert host_config("auto").limits.memory_bytes == 512 * MIB
    assert host_config("auto", limits={"memory_bytes": 100 * MIB}).node.processes == 3
    with pytest.raises(ConfigError, match="too little for 4 processes"):
        host_config(4, limits={"memory_bytes": 100 * MIB})


@pytest.mark.parametrize("count", [0, -1, 65, 10**30, 1.5, True, None, "all", [2]])
def test_a_wrong_number_of_processes_is_rejected_with_a_message(count: object) -> None:
    with pytest.raises(ConfigError, match=r"node\.processes: .* from 1 to 64, or auto; use"):
        host_config(count)


@pytest.mark.parametrize(
    ("group", "files", "count"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000"}, 8),
        ("0::/a/b", {"a/b/cpu.max": "400000 100000", "a/cpu.max": "250000 100000"}, 2),
        ("0::/", {"cpu.max": "10000 100000"}, 1),
        ("4:cpu,cpuacct:/x", {"cpu,cpuacct/cpu.cfs_quota_us": "-1"}, 8),
        ("4:cpu:/x", {"cpu/cpu.cfs_quota_us": "280000", "cpu/cpu.cfs_period_us": "100000"}, 3),
    ],
)
@pytest.mark.needs("linux")
def test_auto_counts_the_cores_within_the_quota(
    group: str, files: dict[str, str], count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    write_groups(tmp_path, group, files)
    assert cores.count_cores(tmp_path) == count


@pytest.mark.parametrize(
    ("group", "files", "count"),
    [
        ("0::/a", {"a/memory.max": "max"}, 16),
        ("0::/", {"memory.max": 512 * MIB}, 1),
        ("0::/a/b", {"a/b/memory.max": 4096 * MIB, "a/memory.max": 1024 * MIB}, 6),
        ("0::/", {"memory.max": 2048 * MIB}, 14),
        ("5:memory:/x", {"memory/memory.limit_in_bytes": 1024 * MIB}, 6),
        ("5:memory:/x", {"memory/x/memory.limit_in_bytes": 2**63 - 4096}, 16),
    ],
)
def test_auto_starts_no_more_processes_than_the_memory_of_a_container_holds(
    group: str, files: Any, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_groups(tmp_path, group, files)
    monkeypatch.setattr(parsing, "count_cores", lambda: 16)
    monkeypatch.setattr(parsing, "find_memory_limit", lambda: cores.find_memory_limit(tmp_path))
    assert host_config("auto").node.processes == count


def write_groups(root: Path, group: str, files: dict[str, Any]) -> None:
    given = {"proc/self/cgroup": group, **{f"sys/fs/cgroup/{n}": text for n, text in files.items()}}
    for name, text in given.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")


def test_reserved_port_admits_only_processes_of_its_host() -> None:
    """It also refuses the others while no process listens."""
    api, cluster = free_ports(2)
    address = Address("127.0.0.1", api)
    with closing(ports.SharedListeners(2)) as lanes:
        lanes.add_port(address)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        with pytest.raises(ConfigError, match="is in use by another process"):
            check_usable(host_config(2, cluster, api), "n.yaml")
        with pytest.raises(OSError, match=os.strerror(errno.EADDRINUSE)):
            ports.SharedListeners(1).add_port(address)


def test_connections_queue_for_the_next_process_unless_queue_is_closed() -> None:
    address = Address("127.0.0.1", *free_ports(1))
    reactor = SimpleNamespace(
        adoptStreamPort=lambda handle, family, _: socket.fromfd(handle, family, 1)
    )
    with closing(ports.SharedListeners(1)) as lanes:
        lanes.add_port(address)
        listen = partial(ports.listen_on_lanes, lanes.handles, [0], reactor, address, None, 5)
        listen().ports[0].close()
        with socket.create_connection(address), listen().ports[0] as second:
            second.accept()[0].close()
            lanes.refuse_connections()
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(address)
        lanes.refuse_connections()
        with listen().ports[0] as third, socket.create_connection(address), third.accept()[0] as c:
            c.setblocking(False)
            with pytest.raises(BlockingIOError):  # The connection is open in both directions.
                c.recv(1)


def test_log_deduplicates_common_lines_and_keeps_every_error() -> None:
    """Lines may arrive in pieces, and a crashing process writes no JSON."""
    lines: list[str] = []
    relay = LogRelay(lambda event: lines.append(log.as_text(event)), lambda: 0.0)

    def line(level: str, message: str, **more: Any) -> bytes:
        told = {"time": "2026-01-01T00:00:00.000Z", "level": level, "logger": "x"}
        return json.dumps({**told, "message": message, **more}).encode() + b"\n"

    for index in (0, 1):
        for byte in line("info", "{n2} is\naway") + line("error", "full", traceback="File x"):
            relay.feed(index, bytes([byte]))
    relay.feed(2, b"Fatal \xff\n17\n")
    assert [text.split(maxsplit=2)[2] for text in lines] == [
        "[process 1] {n2} is\\naway\n",
        "[process 1] full\n    File x\n",
        "[process 2] full\n    File x\n",
        "[process 3] Fatal \\xff\n",
        "[process 3] 17\n",
    ]


def test_log_deduplicates_notices_that_differ_only_in_details() -> None:
    lines: list[str] = []
    relay = LogRelay(lambda event: lines.append(event["log_message"]), lambda: 0.0)
    for index, cause in enumerate((" (told by n2)", " (told by n4/2)")):
        told = {"time": "2026-01-01T00:00:00.000Z", "level": "info", "logger": "x"}
        told |= {"message": f"n3 is back after 8.{index} s.{cause}", "fields": {"cause": cause}}
        relay.feed(index, json.dumps(told).encode() + b"\n")
    assert lines == ["n3 is back after 8.0 s. (told by n2)"]


def test_the_metrics_of_a_host_name_each_process_and_count_buckets_once() -> None:
    def page(number: int) -> bytes:
        gauges = [
            Gauge("objects", {(): number}),
            Gauge("problems", {('a "b"} \n# HELP c',): number}, ("code",)),
            Gauge("bucket_bytes", {("b",): number}, ("bucket",)),
        ]
        metrics = Metrics()
        metrics.add_gauges(lambda: gauges)
        return b"".join(metrics.iter_text())

    text = merge_metrics_pages({"n1": page(1), "n1/2": page(2)}, "n1/2").decode()
    found = {family.name: family.samples for family in text_string_to_metric_families(text)}
    for name in ("dynamo_objects", "dynamo_problems"):
        assert [(each.labels["process"], each.value) for each in found[name]] == [
            ("1", 1),
            ("2", 2),
        ]
    assert [(s.labels, s.value) for s in found["dynamo_bucket_bytes"]] == [({"bucket": "b"}, 2)]
    assert text.count("# TYPE dynamo_objects ") == 1


def test_an_interrupted_deletion_is_found_and_a_removed_member_keeps_its_data(
    tmp_path: Path,
) -> None:
    """Files that the node has not made are never deleted."""
    for name in ("process-2/chunks/00/a", "process-2/notes", "process-3/store/data.mdb"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "process-4").mkdir()
    (tmp_path / "process-4" / directories.HANDED_OVER).touch()
    assert directories.find_used_indexes(tmp_path) == {1, 2, 3}
    directories.delete(tmp_path / "process-2")
    directories.delete(tmp_path / "process-4")
    kept = directories.quarantine_member_data(tmp_path / "process-3")
    assert directories.find_used_indexes(tmp_path) == set()
    left = {path for path in tmp_path.rglob("*") if path.is_file()}
    assert left == {tmp_path / "process-2/notes", kept / "store/data.mdb"}


def test_a_certificate_with_the_name_of_a_host_is_good_for_its_members() -> None:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "n1")])
    certificate: Any = SimpleNamespace(subject=name, extensions=x509.Extensions([]))
    names = certified_names(certificate)
    assert {member_common_name("n1"), member_common_name("n1/64")} <= names
    assert member_common_name("n2/2") not in names


def test_processes_are_pinned_only_if_each_has_a_core() -> None:
    """A process above the count only hands over its data."""
    assert [cores.choose_core_to_pin({9, 4, 6}, 3, index) for index in range(4)] == [4, 6, 9, None]
    assert {cores.choose_core_to_pin({9, 4, 6}, count, 0) for count in (1, 2, 4)} == {None}
