"""Runs the shipped load balancer configurations, and posts forms through them during restarts."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs

from tests.support.fork_server import die_with_parent
from tests.support.processes import (
    ROOT,
    Answer,
    Cluster,
    NoAnswer,
    form,
    free_ports,
    gather,
    reactor,
    until,
)

SHIPPED = {"nginx": ROOT / "conf/nginx/dynamo.conf", "haproxy": ROOT / "conf/haproxy/haproxy.cfg"}
NGINX_MAIN = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    include dynamo.conf;
}
"""
BUCKET = "forms"
CLIENTS = 4
WAIT_S = 90.0


def find_program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path="/usr/sbin")


@asynccontextmanager
async def running_balancer(program: str, cluster: Cluster, folder: Path) -> AsyncIterator[str]:
    """Run a balancer in front of three nodes, and yield its URL.

    The shipped file gets the ports of the test, and the process keeps the user of the test.
    """
    (port,) = free_ports(1)
    ports = {"8080": port} | {f"800{n}": cluster[f"n{n}"].api for n in (1, 2, 3)}
    text = re.sub(
        r"(?<=127\.0\.0\.1:)\d+", lambda m: str(ports[m[0]]), SHIPPED[program].read_text()
    )
    conf = folder / SHIPPED[program].name
    conf.write_text(re.sub(r"(?m)^ +(user|group) haproxy\n", "", text))
    arguments = ["-db", "-f", str(conf)]
    if program == "nginx":
        (folder / "nginx.conf").write_text(NGINX_MAIN)
        arguments = ["-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
    url, log = f"http://127.0.0.1:{port}", folder / f"{program}.log"
    with log.open("wb") as out:
        process = subprocess.Popen(
            [find_program(program) or program, *arguments],
            stdout=out,
            stderr=out,
            preexec_fn=die_with_parent,
        )

    async def is_ready() -> bool:
        assert process.poll() is None, log.read_text()
        return (await cluster.client.ask("GET", f"{url}/readyz")).status == 200

    try:
        await until(is_ready, f"{program} is ready")
        yield url
    finally:
        process.kill()
        process.wait()


@attrs.define
class FormLoad:
    """Clients that create, read, update and delete files at `url`, and never retry."""

    cluster: Cluster
    url: str
    requests: int = 0
    restarts: int = 0
    longest_s: float = 0.0
    failures: list[str] = attrs.field(factory=list)
    _is_over: bool = False

    async def post(self, path: str, **fields: str | bytes) -> Answer:
        """Post a form. Raises `NoAnswer` unless the status is 200."""
        body, kind = form(fields)
        began = reactor.seconds()
        self.requests += 1
        answer = await self.cluster.client.ask(
            "POST", self.url + path, body, {"Content-Type": kind}, WAIT_S
        )
        self.longest_s = max(self.longest_s, reactor.seconds() - began)
        if answer.status != 200:
            raise NoAnswer(f"{path} {fields['name']!r}: {answer.status} {answer.body[:400]!r}")
        return answer

    async def run(self, signals: list[signal.Signals], requests_while_down: int) -> None:
        """Restart the nodes in turn under load, once for each signal.

        The next node gets its signal as soon as `/readyz` of the previous one is 200.
        """
        await self.post("/create/bucket/", name=BUCKET)
        clients = gather(self._run_client(number) for number in range(CLIENTS))
        try:
            await self._wait_for(2 * CLIENTS)
            for number, node in zip(signals, itertools.cycle(self.cluster.nodes.values())):
                node.send(number)
                await node.ended(WAIT_S)
                await self._wait_for(requests_while_down)
                node.start()
                await self.cluster.ready(node.name, WAIT_S)
                self.restarts += 1
        finally:
            self._is_over = True
            await clients

    async def _wait_for(self, more: int) -> None:
        goal = self.requests + more

        async def is_reached() -> bool:
            return self.requests >= goal

        await until(is_reached, f"{more} more requests", WAIT_S)

    async def _run_client(self, client: int) -> None:
        number = 0
        while not self._is_over:
            number += 1
            file = {"bucket": BUCKET, "name": f"{client}-{number}"}
            body = os.urandom(1000 if number % 10 else 200_000)
            try:
                await self.post("/create/file/", **file, file=body)
                context = (await self.post("/read/file/", **file)).json()["context"]
                await self.post("/update/file/", **file, context=context, file=body[::-1])
                await self.post("/delete/file/" if number % 2 else "/read/file/", **file)
            except NoAnswer as error:
                self.failures.append(str(error))
