"""Starts this store, SeaweedFS, MinIO or Garage, and talks S3 to any of them."""

import http.client
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness.balancer import running_balancer
from bench.harness.clusters import running_cluster, scratch_folder
from bench.harness.nodes import (
    ROOT,
    SECRET,
    START_S,
    TRUSTING,
    Process,
    describe_machine,
    free_port,
    require_programs,
    wait_for_ring,
    write_certificate,
)
from dynamo import __version__
from dynamo.features.access.rules.signature_v4 import presign_query
from tests.support.launcher import PORTS
from tests.support.signing import Signer

OWN_ADDRESS = "192.0.2.1"
"""A second address of the benchmark's network namespace. In a container, MinIO takes no peers at
127.0.0.1."""

KEY = "GK" + "0" * 24, "1" * 64
"""The access key for the other stores, in the form that Garage demands."""

READER_KEY = "GK" + "2" * 24, "3" * 64

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"

INSIDE = "BENCH_HAS_NAMESPACE"
CLIENT_TOOLS = ("haproxy", "wrk", "curl", "openssl")


@dataclass
class Machine:
    """Where a server runs. The command `prefix` starts a program there."""

    address: str
    disk: Path
    prefix: tuple[str, ...] = ()


@dataclass
class Store:
    """Running servers that serve the bucket `bench` on `ports`. Requests go to the first port."""

    folder: Path
    ports: list[int]
    tls: bool
    key: tuple[str, str] = KEY
    servers: list[Process] = field(default_factory=list)
    last_machine: Machine | None = None
    """A separate machine for the server of the last port."""

    syncs: bool = False
    """True if Garage syncs data and metadata, which it does not by default."""

    hard_disks: Sequence[Sequence[Path]] = ()
    """The disks for each server's data. Garage keeps its metadata in `folder`."""

    def machine_of(self, port: int) -> Machine:
        if self.last_machine is not None and port == self.ports[-1]:
            return self.last_machine
        return Machine(OWN_ADDRESS, self.folder)

    @property
    def port(self) -> int:
        return self.ports[0]

    @property
    def host(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"http{'s' * self.tls}://{self.host}"

    def start(self, *command: object, **variables: str) -> None:
        """Start one more server."""
        name, words = f"server-{len(self.servers)}", [str(word) for word in command]
        variables["HOME"] = str(self.folder)
        self.servers.append(Process(name, words, self.port, self.folder, variables=variables))

    def kill(self) -> None:
        for server in self.servers:
            server.kill()

    def cpu(self) -> float:
        """Return the CPU seconds that all servers have used."""
        return sum(server.cpu() for server in self.servers)

    def link(self, method: str, key: str) -> str:
        """Return the path of a signed link to a file."""
        path = f"/bench/{key}"
        about = method.encode(), path.encode(), self.host.encode()
        return f"{path}?{presign_query(*about, *self.key, time.time(), 3600).decode()}"

    def link_bucket(self, query: Mapping[str, str]) -> str:
        """Return the path of a signed link to the bucket, such as a listing."""
        request = b"GET", b"/bench", self.host.encode()
        parameters = tuple((name.encode(), value.encode()) for name, value in query.items())
        return (
            f"/bench?{presign_query(*request, *self.key, time.time(), 3600, parameters).decode()}"
        )

    def encode_get(self, link: str) -> bytes:
        return f"GET {link} HTTP/1.1\r\nHost: {self.host}\r\n\r\n".encode()

    def encode_head(self, method: str, key: str, size: int) -> bytes:
        """Return the head of a presigned request whose body has `size` bytes."""
        head = f"{method} {self.link(method, key)} HTTP/1.1\r\nHost: {self.host}\r\n"
        return f"{head}Content-Length: {size}\r\n\r\n".encode()

    def ask(
        self, method: str, key: str, body: bytes | memoryview = b"", headers: Mapping[str, str] = {}
    ) -> tuple[bytes, str]:
        """Send a request, and return the body and the ETag of its answer. Raises `OSError`.

        `key` may end with a query, which is sorted and encoded.
        """
        path = "/bench" + ("/" + key if key.partition("?")[0] else key)
        return self.send(method, path, body, self.sign(method, path, headers))

    def sign(self, method: str, path: str, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Return the headers with a signature, which does not cover the body."""
        unsigned = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD", **headers}
        return Signer(*self.key, self.host).headers(method, path, headers=unsigned)

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(self.host, timeout=300, context=TRUSTING)
        return http.client.HTTPConnection(self.host, timeout=300)

    def send(
        self,
        method: str,
        path: str,
        body: bytes | memoryview = b"",
        headers: Mapping[str, str] = {},
    ) -> tuple[bytes, str]:
        """Do what `ask` does, for a request that is already signed."""
        connection = self.connect()
        try:
            connection.request(method, path, body, dict(headers))
            answer = connection.getresponse()
            text = answer.read()
        finally:
            connection.close()
        if answer.status > 299 or b"<Error>" in text[:200]:
            raise OSError(f"{method} {path}: {answer.status} {text[:300]!r}")
        return text, answer.headers.get("ETag", "")


def _create_bucket(store: Store) -> None:
    """A starting MinIO may create the bucket, and still answer with an error."""
    try:
        store.ask("PUT", "")
    except OSError as error:
        if "BucketAlreadyOwnedByYou" not in str(error):
            raise


def patiently[T](action: Callable[[], T]) -> T:
    """Try something until a server that starts is ready for it."""
    deadline = time.monotonic() + START_S
    while True:
        try:
            return action()
        except OSError, subprocess.CalledProcessError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def _start_weed(store: Store) -> None:
    """Three copies, not synced. Each server also takes the port 10,000 above its own."""
    del store.ports[1:]  # Only the filer serves S3.
    credentials = [{"accessKey": KEY[0], "secretKey": KEY[1]}]
    identity = {"name": "bench", "actions": ["Admin"], "credentials": credentials}
    (store.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    master, here = "127.0.0.1:9333", "-ip=127.0.0.1"
    store.start("weed", "master", here, "-mdir=.", "-volumeSizeLimitMB=1024")
    for number in (1, 2, 3):
        (store.folder / f"v{number}").mkdir()
        own = f"-port={8080 + number}", f"-dir=v{number}", "-max=30"
        store.start("weed", "volume", here, f"-mserver={master}", *own)
    s3 = "-s3", f"-s3.port={store.port}", "-s3.config=s3.json"
    store.start("weed", "filer", here, f"-master={master}", "-defaultReplicaPlacement=002", *s3)


def _start_minio(store: Store) -> None:
    """The default erasure code, synced. With three servers that is 2+1."""
    certs = store.folder / "certs"
    (certs / "CAs").mkdir(parents=True)
    if store.tls:
        write_certificate(certs / "public.crt", certs / "private.key", OWN_ADDRESS)
        (certs / "CAs/own.crt").write_bytes((certs / "public.crt").read_bytes())
    machines = {port: store.machine_of(port) for port in store.ports}
    drives = [
        f"http{'s' * store.tls}://{machine.address}:{port}{disk}/{port}"
        for number, (port, machine) in enumerate(machines.items())
        for disk in (store.hard_disks[number] if store.hard_disks else [machine.disk])
    ]
    settings = {"ROOT_USER": KEY[0], "ROOT_PASSWORD": KEY[1], "CI_CD": "1", "BROWSER": "off"}
    variables = {f"MINIO_{name}": value for name, value in settings.items()}
    for port, machine in machines.items():
        own = "--certs-dir", certs, "--address", f":{port}"
        command = [*machine.prefix, "minio", "server", "--quiet", *own, *drives]
        store.start(*command, MINIO_UPDATE="off", **variables)


def _run_tool(store: Store, *command: str, **variables: str) -> str:
    """Run an administrative command in the store's folder until it succeeds. Return its output."""
    environment = {**os.environ, "HOME": str(store.folder), **variables}
    run = partial(subprocess.run, check=True, capture_output=True, text=True)
    return patiently(lambda: run(command, cwd=store.folder, env=environment).stdout.strip())


def _run_garage(store: Store, number: int, *words: str) -> str:
    return _run_tool(store, "garage", "-c", f"{number}.toml", *words)


def _start_garage(store: Store) -> None:
    """Three copies. Its nodes always encrypt, and its clients never."""
    garage = partial(_run_garage, store)
    syncs = json.dumps(store.syncs)
    for number, port in enumerate(store.ports):
        machine = store.machine_of(port)
        address = f"{machine.address}:{free_port()}"
        data_dir = f'"{machine.disk}/data{number}"'
        if store.hard_disks:
            entries = (
                f'{{path = "{d}/data", capacity = "100G"}}' for d in store.hard_disks[number]
            )
            data_dir = f"[{', '.join(entries)}]"
        (store.folder / f"{number}.toml").write_text(
            f'metadata_dir = "{machine.disk}/meta{number}"\n'
            f"data_dir = {data_dir}\nreplication_factor = 3\n"
            f"data_fsync = {syncs}\nmetadata_fsync = {syncs}\n"
            f'rpc_secret = "{SECRET.encode().hex()}"\n'
            f'rpc_bind_addr = "{address}"\nrpc_public_addr = "{address}"\n'
            f'[s3_api]\ns3_region = "us-east-1"\napi_bind_addr = "0.0.0.0:{port}"\n'
        )
        store.start(*machine.prefix, "garage", "-c", f"{number}.toml", "server", RUST_LOG="warn")
    names = [garage(number, "node", "id", "-q") for number in range(len(store.ports))]
    for name in names[1:]:
        garage(0, "node", "connect", name)
    garage(0, "layout", "assign", "-z", "z1", "-c", "10G", *(name[:16] for name in names))
    garage(0, "layout", "apply", "--version", "1")
    garage(0, "key", "import", "--yes", *KEY)
    garage(0, "key", "allow", "--create-bucket", KEY[0])


OTHERS = {"weed": _start_weed, "minio": _start_minio, "garage": _start_garage}
"""The programs of the other stores."""


LABELS = {
    "ours": "dynamo",
    "ours-tls": "dynamo, TLS",
    "minio": "MinIO",
    "minio-tls": "MinIO, TLS",
    "garage": "Garage",
    "garage-sync": "Garage, synced",
    "weed": "SeaweedFS",
}
"""The stores' names in tables, by their names in options."""


def program_of(name: str) -> str:
    """Return the name of a store without its variant."""
    return name.partition("-")[0]


def with_tls(program: str) -> str:
    """Return the name of a store's variant with TLS, or `program` if it has none."""
    return f"{program}-tls" if f"{program}-tls" in LABELS else program


def add_reader_key(name: str, store: Store) -> tuple[str, str]:
    """Return a second access key, once it can read the bucket through each port."""
    key = READER_KEY
    match program_of(name):
        case "ours":
            node = store.servers[0]
            created = json.loads(node.require("POST", "/v1/keys", {"name": "reader"}))
            key = created["id"], created["secret"]
            node.require("PUT", f"/v1/buckets/bench/keys/{key[0]}", {"right": "read"})
        case "minio":
            url = store.url.replace("//", f"//{':'.join(store.key)}@")
            admin = partial(_run_tool, store, "mc", "--insecure", "admin", MC_HOST_bench=url)
            admin("user", "add", "bench", *key)
            admin("policy", "attach", "bench", "readonly", "--user", key[0])
        case "garage":
            garage = partial(_run_garage, store, 0)
            garage("key", "import", "--yes", *key)
            bucket_id = re.findall(r"\b[0-9a-f]{16,64}\b", garage("bucket", "list"))[0]
            garage("bucket", "alias", bucket_id, "bench")
            garage("bucket", "allow", "--read", "bench", "--key", key[0])
        case _:
            raise ValueError(f"{LABELS[name]} cannot get a second key.")
    for port in store.ports:
        patiently(partial(replace(store, ports=[port], key=key).ask, "GET", "first"))
    return key


def _ask_version(program: str) -> str:
    command = [program, "version" if program == "weed" else "--version"]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    version = re.search(r"RELEASE\.\S+|git:\S+|\d+\.\d\S*", output)
    return version[0] if version else output.partition("\n")[0]


def describe_setup(names: Sequence[str]) -> str:
    """Return two lines that name the machine and the versions of these stores."""
    programs = set(map(program_of, names))
    versions = [f"dynamo {__version__}"]
    versions += [f"{LABELS[name]} {_ask_version(name)}" for name in sorted(programs & set(OTHERS))]
    return f"{describe_machine()};\n{', '.join(versions)}."


def enter_namespace(names: Sequence[str], tools: Sequence[str] = CLIENT_TOOLS) -> None:
    """Check that these stores and tools can run, and restart this program in a network of its own.

    The other stores listen on all addresses. Delayed ACKs are turned off for all, because they
    would cost each request to Garage 40 ms.
    """
    others = set(map(program_of, names)) & OTHERS.keys()
    require_programs([*tools, "ip", "unshare", *sorted(others)])
    if INSIDE not in os.environ:
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
        again = [sys.executable, *sys.orig_argv[1:]]
        os.execvpe("unshare", [*unshare, *again], {**os.environ, INSIDE: "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", OWN_ADDRESS, "dev", "lo"], check=True)
    for address in ("127.0.0.1", OWN_ADDRESS):
        route = ["local", address, "dev", "lo", "table", "local"]
        subprocess.run(["ip", "route", "replace", *route, "quickack", "1"], check=True)


def imitate_network() -> None:
    """Make the loopback of `enter_namespace` resemble a network with many client machines.

    They would not share their ports, and would have smaller packets and send buffers.
    """
    assert INSIDE in os.environ, "These settings must not reach the machine's own network."
    subprocess.run(["ip", "link", "set", "lo", "mtu", "9000"], check=True)
    settings = {
        "ip_local_port_range": "1024 65535",
        "ip_local_reserved_ports": f"{PORTS.start}-{PORTS.stop + 1000}",
        "tcp_max_tw_buckets": "0",
        "tcp_wmem": "4096 16384 262144",
    }
    for setting, value in settings.items():
        Path("/proc/sys/net/ipv4", setting).write_text(value)


def _configure_disks(disks: Sequence[Path], ssd: Path | None) -> str:
    settings = f"disks: [{', '.join(map(str, disks))}]"
    return settings if ssd is None else f"{settings}, metadata_dir: {tempfile.mkdtemp(dir=ssd)}"


@contextmanager
def running_store(
    name: str,
    size: int = 3,
    tree: Path = ROOT,
    *,
    hard_disks: Sequence[Sequence[Path]] = (),
    has_ssd: bool = False,
    **of_ours: Any,
) -> Iterator[Store]:
    """Yield a store with an empty bucket. `name` is in `LABELS`, and `tree` has our code.

    `of_ours` has further arguments of `running_cluster`, which the other stores ignore. With
    `has_ssd`, our databases are not on the `hard_disks`.
    """
    program = program_of(name)
    tls = name.endswith("-tls")
    with scratch_folder() as folder, ExitStack() as stack:
        if program == "ours":
            if hard_disks:
                ssd = folder if has_ssd else None
                of_ours["node_settings"] = [_configure_disks(disks, ssd) for disks in hard_disks]
            cluster = stack.enter_context(
                running_cluster(size, s3=True, keys=True, tls=tls, tree=tree, **of_ours)
            )
            assert cluster.access_key is not None
            store = Store(folder, cluster.s3_ports, tls, cluster.access_key, cluster.nodes)
            stack.callback(store.kill)
            wait_for_ring(cluster.nodes)
        else:
            store = Store(folder, [free_port() for _ in range(size)], tls)
            store.hard_disks = hard_disks
            store.syncs = name.endswith("-sync")
            stack.callback(store.kill)
            OTHERS[program](store)
        patiently(partial(_create_bucket, store))
        for port in store.ports:
            patiently(partial(replace(store, ports=[port]).ask, "PUT", "first", b"first"))
        yield store


@contextmanager
def balanced_store(name: str, size: int = 3) -> Iterator[Store]:
    """Yield a store whose requests go through a load balancer."""
    with running_store(name, size) as store, running_balancer(store.ports, tls=store.tls) as port:
        yield replace(store, ports=[port])
