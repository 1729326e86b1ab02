"""Every job on files, directly and through each balancer, while nodes crash or freeze.

The jobs of a test run at the same time, because they mostly wait for timeouts. Those of the
balancers are shortened, except for that of administrative changes, on which no job may depend.
"""

import re
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import chain, count
from signal import SIGCONT, SIGSTOP

import pytest
import pytest_twisted
from blake3 import blake3

from dynamo.client import Client, node_client, pipe_body, queue_wait, transport, upload
from dynamo.client.upload_limits import MIB
from tests.support.balancers import KEY, KEY_ID, KEY_SECRET, TOKEN, Balancer
from tests.support.faulty_relay import Faults, FaultyRelay
from tests.support.file_jobs import COVERED, JOBS, LONG, REPEATABLE_BYTES, REQUEST_BYTES, Place
from tests.support.processes import ASK_S, ROOT, SMALL_RING, START_S, Cluster, until
from tests.support.releases import BY_NAME
from tests.support.scripted_node import run_command

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("linux", "nginx", "haproxy")]

FILES = {"nginx": "conf/nginx/dynamo.conf", "haproxy": "conf/haproxy/haproxy.cfg"}
BARE = """server { listen 127.0.0.1:8080; client_max_body_size 0; proxy_cache off;
    location / { proxy_pass http://127.0.0.1:8001; } }"""
SHORTER = {" 12s": " 4s", " 25s": " 8s", " 75s": " 20s"}
SILENCE_S = 8

REPEATED_JOBS = [job for name, job in JOBS.items() if name != "restore"]
"""A restore is an administrative change, which waits for a frozen node."""

JOBS_OF_0_9 = [
    JOBS[name]
    for name in ("upload_folder", "short_pipe", "long_pipe", "download", "copy", "move", "remove")
]

_numbers = count()


@pytest_twisted.async_yield_fixture(scope="module")
async def cluster(tmp_path_factory):
    settings = {
        "access": "keys",
        "cluster": {**SMALL_RING["cluster"], "admin_token": TOKEN},
        "bootstrap": {"key_id": KEY_ID, "key_secret": KEY_SECRET},
        "gossip": {"profile": "lan"},
        "limits": {"max_object_bytes": REQUEST_BYTES, "silence_timeout": SILENCE_S},
    }
    made = Cluster(tmp_path_factory.mktemp("transfers"), settings=settings, token=TOKEN)
    for node in made.nodes.values():
        node.conf.chmod(0o600)

    async def accept_key():
        headers = {"Authorization": f"Bearer {KEY}"}
        answers = [await made.ask(name, "GET", "/v1/buckets", None, headers) for name in made.nodes]
        return all(answer.status == 200 for answer in answers)

    try:
        await made.start()
        await made.steady()
        await until(accept_key, "all nodes accept the key")
        with Client(made["n1"].url, key=KEY) as client:
            client.create_bucket("plain")
            for bucket in ("strict", "locked"):
                client.create_bucket(bucket, conflicts="latest", quorum="strict")
            client.request(
                "PUT", "/v1/buckets/locked/settings", b'{"versioning": "on", "locks": true}'
            )
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


class Scene:
    """The entrances to the cluster, and the jobs that run through them."""

    def __init__(self, cluster, folder, stack):
        self._cluster = cluster
        self._folder = folder
        self._stack = stack
        self._threads = stack.enter_context(ThreadPoolExecutor(256))
        self._witness = stack.enter_context(Client(cluster["n1"].url, key=KEY))
        self._urls = {}
        self.outcomes = {}

    async def open(self, *entrances, fault=""):
        """With a `fault`, the first attempt of each request meets it."""
        for entrance in entrances:
            ports = [node.api for node in self._cluster.nodes.values()]
            if fault:
                faults = Faults(fault)
                relays = [closing(FaultyRelay(port, faults)) for port in ports]
                ports = [self._stack.enter_context(relay).server_port for relay in relays]
            if entrance == "direct":
                self._urls[entrance] = f"http://127.0.0.1:{ports[0]}"
            else:
                self._urls[entrance] = await self._start_balancer(entrance, ports)

    async def _start_balancer(self, entrance, ports):
        variant, _, program = entrance.rpartition("-")
        code = BY_NAME["0.10.0"].code if variant == "old" else ROOT
        text = BARE if variant == "bare" else (code / FILES[program]).read_text()
        if variant == "streaming":
            text = text.replace("\nserver {", "\nserver { proxy_request_buffering off;")
        text = re.sub(r":[89]00([123])\b", lambda found: f":{ports[int(found[1]) - 1]}", text)
        for timeout, shorter in SHORTER.items():
            text = text.replace(timeout, shorter)
        balancer = Balancer(program, self._make_folder(entrance))
        self._stack.callback(balancer.stop)
        await balancer.start(text)
        return balancer.plain_url

    def start(self, jobs, *entrances, is_healthy=False):
        """Start jobs through these entrances, or all. Only nginx keeps a stream for a retry."""
        for entrance in entrances or self._urls:
            url = self._urls[entrance]
            resends_streams = is_healthy or entrance in ("nginx", "old-nginx")
            for job in jobs:
                folder = self._make_folder(f"{entrance}-{job.__name__}")
                client = self._stack.enter_context(Client(url))
                place = Place(url, client, self._witness, folder, resends_streams)
                self.outcomes[folder.name] = self._threads.submit(job, place)

    def finish(self):
        _, unfinished = wait(self.outcomes.values(), 2 * START_S)
        assert [name for name, outcome in self.outcomes.items() if outcome in unfinished] == []
        errors = {
            name: error for name, each in self.outcomes.items() if (error := each.exception())
        }
        if errors:
            raise BaseExceptionGroup(", ".join(errors), list(errors.values()))

    def _make_folder(self, name):
        folder = self._folder / f"{name}-{next(_numbers)}"
        folder.mkdir()
        return folder


@pytest.fixture
def scene(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("DYNAMO_KEY", KEY)
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setattr(upload, "BUFFER_BYTES", MIB)
    monkeypatch.setattr(pipe_body, "RESERVE_BYTES", MIB // 4)
    monkeypatch.setattr(pipe_body, "REPEATABLE_BYTES", REPEATABLE_BYTES)
    monkeypatch.setattr(node_client, "PROBE_TIMEOUT_S", 14)
    monkeypatch.setattr(transport, "CONNECT_TIMEOUT_S", 14)
    monkeypatch.setattr(queue_wait, "QUEUE_S", 2 * START_S)  # This wait must not rescue a job.
    with ExitStack() as stack:
        yield Scene(cluster, tmp_path, stack)


def test_each_file_command_and_method_has_a_job():
    sections = re.findall(r"\n(?:Files|Object lock):\n((?: .*\n)+)", run_command("--help").stdout)
    commands = set(re.findall(r"(?m)^  (\S+)", "".join(sections)))
    methods = {f".{name}" for name in vars(Client) if not name.startswith("_")}
    others = {".buckets", ".create_bucket", ".delete_bucket", ".request", ".close"}
    assert commands | methods == COVERED | others


@pytest_twisted.ensureDeferred
async def test_jobs_work_directly_and_through_a_bare_proxy(scene):
    await scene.open("direct", "bare-nginx")
    scene.start(JOBS.values(), is_healthy=True)
    scene.finish()


@pytest_twisted.ensureDeferred
async def test_a_pipe_pauses_for_longer_than_a_node_waits_for_a_silent_client(cluster, scene):
    def wait_for_timeout():
        with closing(HTTPConnection("127.0.0.1", cluster["n1"].api, ASK_S)) as silent:
            headers = {"Content-Length": "9", "Authorization": f"Bearer {KEY}"}
            silent.request("PUT", "/v1/buckets/plain/objects/silent", b"x", headers)
            assert silent.getresponse().status == 408

    def read_source():
        yield 2 * LONG
        wait_for_timeout()
        wait_for_timeout()  # The upload may have begun later than the first wait.
        yield b"end"

    def pausing_pipe(place):
        place.pipe(read_source())
        assert place.read_files() == {"a": 2 * LONG + b"end"}

    def pausing_iterator(place):
        stored = place.client.put(*place.file(), read_source())
        assert stored.etag == blake3(2 * LONG + b"end").hexdigest()

    def failing_iterator(place):
        with pytest.raises(TypeError):
            place.client.put(*place.file(), chain(read_source(), [None]))
        assert place.read_files() == {}

    await scene.open("direct", "nginx", "streaming-nginx", "bare-nginx", "haproxy")
    scene.start([pausing_pipe, pausing_iterator, failing_iterator])
    scene.finish()


@pytest_twisted.ensureDeferred
async def test_jobs_survive_a_crash_during_each_request(scene):
    await scene.open("direct", "nginx", "haproxy", "old-nginx", "old-haproxy", fault="crash")
    scene.start(JOBS.values())
    scene.finish()


@pytest_twisted.ensureDeferred
async def test_jobs_survive_a_freeze_during_each_request(scene):
    for file in FILES.values():
        assert len({(BY_NAME[name].code / file).read_text() for name in ("0.9.0", "0.10.0")}) == 1
    await scene.open("nginx", "haproxy", "old-nginx", "old-haproxy", fault="freeze")
    scene.start(REPEATED_JOBS, "nginx", "haproxy")
    scene.start(JOBS_OF_0_9, "old-nginx", "old-haproxy")
    scene.finish()


@pytest.mark.parametrize("crashes", [False, True], ids=["freezes", "crashes"])
@pytest_twisted.ensureDeferred
async def test_jobs_survive_while_the_process_of_a_node(cluster, scene, crashes):
    await cluster.together()
    await scene.open("nginx", "haproxy")
    node = cluster["n3"]
    node.send(SIGSTOP)
    try:
        scene.start(JOBS.values() if crashes else REPEATED_JOBS)
        if crashes:
            wait(scene.outcomes.values(), START_S, FIRST_COMPLETED)
            node.kill()
        scene.finish()
    finally:
        if node.running:
            node.send(SIGCONT)
        else:
            node.start()
