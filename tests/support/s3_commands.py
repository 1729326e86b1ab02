"""An in-memory cluster with an S3 port, which the real command `dynamo` operates."""

import json
import shlex
from collections.abc import Callable, Iterable, Mapping
from io import BytesIO
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

from click.testing import CliRunner, Result
from urllib3 import HTTPResponse

from dynamo.cli.root import root
from dynamo.cli.support.session import Session
from dynamo.client.login import NO_LOGIN
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import Timing
from dynamo.client.transport import ConnectionPools, StreamedResponse
from sim.clients.http_client import Response
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.s3 import ADMIN, LOOPBACK, PATIENCE_S, WITH_KEYS, Answer, S3Cluster, request_of


class CommandedS3Cluster(S3Cluster):
    """Virtual time passes while a command waits. By default, clients need a key."""

    def __init__(self, size: int = 3, **settings: Any) -> None:
        super().__init__(size, **WITH_KEYS | settings)
        self.requests: list[tuple[str, str, bytes]] = []
        """The method, target and body of each request of the last command."""
        self.before_request: Callable[[str, str, bytes], object] = lambda *_: None
        self.is_reachable = True
        self.wall_clock: Callable[[], float] = self.reactor.seconds

    def dynamo(self, line: str, stdin: str | bytes = "", key: str = "", **variables: str) -> Result:
        """Run a command line without its first word, as the admin or with `key`."""
        session = Session(Timing(self.reactor.seconds, self.cluster.pass_time, self.wall_clock))
        node = f"http://{LOOPBACK}:{API_PORT}"  # Elsewhere, a credential needs TLS.
        session.login = NO_LOGIN._replace(node=node, key=key, admin_token="" if key else ADMIN)
        self.requests = []
        return run_command(session, self.send_to_node, line, stdin, variables)

    def succeed(self, line: str, stdin: str | bytes = "", **variables: str) -> Result:
        result = self.dynamo(line, stdin, **variables)
        assert result.exit_code == 0, result.output
        return result

    def rest(self, method: str, path: str, content: object = None, token: str = ADMIN) -> Answer:
        body = b"" if content is None else json.dumps(content).encode()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        return self.ask(method, path, body, headers, port=API_PORT)

    def read(self, path: str) -> Any:
        answer = self.rest("GET", path)
        assert answer.status == 200, answer
        return json.loads(answer.body)

    def s3(
        self, method: str, path: str, body: bytes = b"", token: str = ADMIN, **headers: str
    ) -> Answer:
        """Send an S3 request. An underscore in a header stands for a hyphen."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.ask(
            method, path, body, {"Authorization": f"Bearer {token}", **fields}, port=S3_PORT
        )

    def send_to_node(
        self,
        node: str,
        method: str,
        target: str,
        headers: Mapping[str, str],
        blocks: Iterable[bytes] | None,
        *_: object,
    ) -> StreamedResponse:
        if not self.is_reachable or urlsplit(node).hostname != LOOPBACK:
            raise NetworkError(ConnectionRefusedError(), is_sent=False)
        body = b"".join(blocks or ())
        self.before_request(method, target, body)
        self.requests.append((method, target, body))
        fields = {name: value for name, value in headers.items() if name != "Content-Length"}
        place = (self.cluster.nodes["n1"].machine.ip, API_PORT)
        request = request_of(method, target, body, fields)
        while True:
            response = self.cluster.wait(self._http.send(place, request, timeout_s=PATIENCE_S))
            if not response.stale:
                break
        return stream_response(node, response)


def run_command(
    session: Session,
    send: Callable[..., StreamedResponse],
    line: str,
    stdin: str | bytes,
    variables: Mapping[str, str],
) -> Result:
    """Run a command line whose requests go to `send` in place of the network."""
    with (
        patch.object(ConnectionPools, "send", staticmethod(send)),
        patch("dynamo.cli.support.session.member_cache_file", lambda: None),
    ):
        return CliRunner(env=variables).invoke(
            root, shlex.split(line), stdin, obj=session, catch_exceptions=False
        )


def stream_response(node: str, response: Response) -> StreamedResponse:
    if response.failed:
        raise NetworkError(ConnectionRefusedError(), is_sent=response.sent)
    response.headers.pop(b"transfer-encoding", None)
    received = {name.decode(): value.decode() for name, value in response.headers.items()}
    raw = HTTPResponse(BytesIO(response.body), received, response.status, preload_content=False)
    return StreamedResponse(node, raw)
