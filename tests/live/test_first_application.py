"""Tests that the guide leads to a working application, without containers."""

import json
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.processes import ROOT
from tests.support.terminals import Network, Terminal, read_guide

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl", "make", "openssl"),
]

GUIDE = ROOT / "docs/guides/first-application.md"
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
PAGE_REQUEST = "curl -fsS localhost:8080"


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    """A machine with the plain prompt, in a checkout where `make` only pretends to install."""
    with ExitStack() as closing:
        network = Network(tmp_path, closing)
        terminal = network.add_machine("laptop", "192.0.2.1")
        network.terminals[""] = terminal
        checkout = terminal.folder / "home"
        shutil.copytree(ROOT / "examples/application", checkout / "examples/application")
        for name in ("Makefile", "setup.py", "constraints.txt"):
            shutil.copy(ROOT / name, checkout)
        (checkout / ".venv").symlink_to(sys.prefix)
        terminal.run(f"export PATH={SYSTEM_PATH} MAKEFLAGS=--dry-run")
        yield network


def request_status(terminal: Terminal, arguments: str) -> int:
    return int(terminal.run(f"curl -sS -o /dev/null -w '%{{http_code}}' {arguments}"))


def check_uploads_and_permissions(terminal: Terminal) -> None:
    name = "a b+c&d%é?.html"
    upload_url = terminal.run(f"{PAGE_REQUEST}/upload-url?name={quote(name)}")
    assert request_status(terminal, f"-T app.py '{upload_url}'") == 200
    file, _, _ = json.loads(terminal.run(f"{PAGE_REQUEST}/files"))
    assert file["name"] == name
    headers = terminal.run(f"curl -fsS -D - -o copy '{file['url']}' && cmp copy app.py").lower()
    assert 'rule-id="expire-uploads"' in headers
    assert "content-disposition: attachment" in headers

    preflight = f"-X OPTIONS -H 'Access-Control-Request-Method: PUT' '{upload_url}'"
    assert request_status(terminal, f"{preflight} -H 'Origin: http://localhost:8080'") == 200
    assert request_status(terminal, f"{preflight} -H 'Origin: http://localhost:8081'") == 403

    terminal.run("dynamo bucket make --s3 other")
    as_app = '-H "Authorization: Bearer app.$APP_SECRET" localhost:8001/v1/buckets'
    assert request_status(terminal, f"-T app.py {as_app}/uploads/objects/a") == 200
    assert request_status(terminal, f"-T app.py {as_app}/other/objects/a") == 403
    assert request_status(terminal, f"-X DELETE {as_app}/uploads") == 403
    assert request_status(terminal, "localhost:9001/uploads/a") == 403


def test_the_guide_starts_an_application_with_a_restricted_key(network: Network) -> None:
    terminal = network.terminals[""]
    (program,) = re.findall(r"^```python\n(.*?)^```$", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    (terminal.folder / "home/examples/application/hello.py").write_text(program)
    for heading, steps in read_guide(GUIDE).items():
        if heading == "What the browser does":
            assert '<input type="file">' in terminal.run_until(PAGE_REQUEST)
        elif heading == "Stop the example":
            check_uploads_and_permissions(terminal)
        network.follow(steps)
    terminal.run_until("test ! -e twistd.pid")
    assert (terminal.folder / "home/data/application/store").is_dir()

    terminal.run("wait $!; python app.py > app.log 2>&1 &")
    terminal.run_until("curl -s localhost:8080/files | grep 'Check the node'")
    terminal.run("kill $! && wait $!")
