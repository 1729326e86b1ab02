"""A node of one build, and a blocking client that sends requests without correcting them."""

import base64
import hashlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import attrs

from dynamo.text.manage_header import manage_headers
from tests.support.processes import ASK_S, Answer, Cluster, form, free_ports
from tests.support.signing import Signer

ADMIN_TOKEN = "6f1c0b9e4d7a42c58e3b19f0a7d2c6e4"
KEY_ID = "root"
SECRET = "secret-of-the-root-key"
ROOT_KEY = f"{KEY_ID}.{SECRET}"
HOST = "localhost"
SEED = int(os.environ.get("DIFFERENTIAL_SEED", "1"))

RunCommand = Callable[..., tuple[int, str, str]]
"""Takes arguments, a key and further variables. Returns the exit status and both outputs."""


@attrs.frozen
class ClientRequest:
    method: str
    path: str
    query: tuple[tuple[str, str], ...] = ()
    headers: Mapping[str, str] = attrs.Factory(dict)
    body: bytes = b""
    fields: Mapping[str, str | bytes] = attrs.Factory(dict)
    """The fields of a form, which replace the body."""

    is_s3: bool = True
    credentials: str = "header"
    """`header`, `presigned`, `bearer` or `none`."""


def api_request(line: str, body: Any = None) -> ClientRequest:
    """Build a request to the REST API from `METHOD PATH` and a JSON value."""
    method, path = line.split()
    request = ClientRequest(method, path, is_s3=False, credentials="bearer")
    if body is None:
        return request
    headers = {"content-type": "application/json"}
    return attrs.evolve(request, headers=headers, body=json.dumps(body).encode())


class Node:
    def __init__(self, code: Path, folder: Path) -> None:
        self.code = code
        self.folder = folder
        (self._s3_port,) = free_ports(1)
        settings = {
            "listen": {"s3": f"127.0.0.1:{self._s3_port}"},
            "cluster": {"admin_token": ADMIN_TOKEN, "partitions": 16},
            "bootstrap": {"key_id": KEY_ID, "key_secret": SECRET},
            "limits": {"request_timeout": 2 * ASK_S, "buckets_per_key": 10_000},
        }
        self.cluster = Cluster(folder, ["n1"], settings, seeds=[], token=ADMIN_TOKEN)
        self.process = self.cluster["n1"]
        self.process.code = code
        self.process.conf.chmod(0o600)

    def send(self, request: ClientRequest, key: str = ROOT_KEY) -> Answer:
        """`key` is `ID.SECRET`, `ID.SECRET.TOKEN`, the admin token, or "" for no credentials."""
        headers = {name.lower(): value for name, value in request.headers.items()}
        body = request.body
        if request.fields:
            body, headers["content-type"] = form(request.fields)
        elif body.startswith(b"<"):
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        target, headers = _authenticate(attrs.evolve(request, headers=headers, body=body), key)
        # The changelog's step, which must work with both releases. An empty value omits it.
        if headers.pop("dynamo-manage", None) != "":
            headers |= manage_headers(request.method, target)
        port = self._s3_port if request.is_s3 else self.process.api
        with closing(HTTPConnection("127.0.0.1", port, timeout=ASK_S)) as connection:
            connection.request(request.method, target, body or None, {**headers, "host": HOST})
            response = connection.getresponse()
            received = {name.lower(): value for name, value in response.getheaders()}
            return Answer(response.status, received, response.read())

    def require(self, request: ClientRequest, key: str = ROOT_KEY) -> Answer:
        answer = self.send(request, key)
        assert answer.status < 300, (request, answer)
        return answer

    def administer(self, line: str, body: Any = None) -> Answer:
        return self.require(api_request(line, body), ADMIN_TOKEN)

    @property
    def environment(self) -> dict[str, str]:
        """The variables for this build's `dynamo` command, without credentials."""
        return {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(self.code),
            "HOME": str(self.folder),
            "DYNAMO_NODE": self.process.url,
        }

    @contextmanager
    def start_commands(self, folder: Path, **variables: str) -> Iterator[RunCommand]:
        """Start one interpreter for many commands of this build, which run in `folder`."""

        def run(arguments: Sequence[str], key: str, **own: str) -> tuple[int, str, str]:
            credentials = {"DYNAMO_ADMIN_TOKEN" if key == ADMIN_TOKEN else "DYNAMO_KEY": key}
            print(json.dumps([arguments, credentials | own]), file=loop.stdin, flush=True)
            return tuple(json.loads(loop.stdout.readline()))

        folder.mkdir(exist_ok=True)
        with subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("command_loop.py")],
            env=self.environment | variables,
            cwd=folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as loop:
            yield run


def _authenticate(request: ClientRequest, key: str) -> tuple[str, Mapping[str, str]]:
    """Return the target and the headers of a request."""
    headers = request.headers
    query = "&".join(f"{quote(n)}={quote(v, safe='')}" for n, v in sorted(request.query))
    target = f"{request.path}?{query}".removesuffix("?")
    if request.credentials == "none" or not key:
        return target, headers
    if request.credentials == "bearer" or key == ADMIN_TOKEN:
        return target, {**headers, "authorization": f"Bearer {key}"}
    key_id, secret, *tokens = key.split(".")
    session = {"X-Amz-Security-Token": tokens[0]} if tokens else {}
    signer = Signer(key_id, secret, HOST)
    if request.credentials == "header":
        return target, signer.headers(request.method, target, request.body, {**headers, **session})
    parameters = {"X-Amz-Expires": "3600", **dict(request.query), **session}
    return signer.link(request.method, request.path, time.time(), headers, **parameters), headers
