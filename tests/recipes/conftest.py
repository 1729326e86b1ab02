"""A cluster of three nodes from `dynamo init`, which all recipes share."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from tests.recipes.host import NODE_ADDRESSES, PROGRAMS, Host, Shell
from tests.recipes.recipe import Recipe
from tests.support.prerequisites import require


@pytest.fixture(scope="session")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    require("linux", "unshare", "nsenter", "ip", "curl", "openssl")
    if not PROGRAMS.exists():
        pytest.skip(f"{PROGRAMS} is not installed; run `make test-recipes`")
    with ExitStack() as stack:
        try:
            host = Host(tmp_path_factory.mktemp("host"), stack)
        except AssertionError as error:
            pytest.skip(f"this machine does not allow user namespaces: {error}")
        yield host


@pytest.fixture(scope="session")
def login(host: Host) -> Iterator[dict[str, str]]:
    """Start the cluster, and return the variables with which an admin uses and inspects it."""
    secrets = host.folder / "n1/data/n1/secrets"
    with closing(Shell(host, host.folder / "n1")) as shell:
        start_node(shell, 1, "dynamo init --set 'advertise.names=[s3.example.com]'")
        (invitation,) = re.findall(r"DYNAMO_CLUSTER_SECRET=.*", shell.run("dynamo invite"))
        for number in (2, 3):
            start_node(shell, number, invitation)
        (host.folder / "etc/dynamo").mkdir(exist_ok=True)
        shutil.copy(secrets / "ca.pem", host.folder / "etc/dynamo")
        variables = {
            "DYNAMO_NODE": f"https://{NODE_ADDRESSES[0]}:8001",
            "DYNAMO_CA": "/etc/dynamo/ca.pem",
            "DYNAMO_ADMIN_TOKEN": (secrets / "admin").read_text().strip(),
        }
        shell.run("export " + " ".join(f"{name}={text}" for name, text in variables.items()))
        shell.run("dynamo wait")
        key = json.loads(shell.run("dynamo key make inspector --read '*' --write '*' --json"))
        yield {**variables, "INSPECTOR_KEY": f"{key['id']}.{key['secret']}"}
    assert [log for log in host.folder.glob("n?/node.log") if "Traceback" in log.read_text()] == []


def start_node(shell: Shell, number: int, command: str) -> None:
    address = NODE_ADDRESSES[number - 1]
    ports = {"cluster": 7001, "api": 8001, "s3": 9001}
    settings = " ".join(f"--set listen.{name}={address}:{port}" for name, port in ports.items())
    shell.run(f"mkdir -p ../n{number}; cd ../n{number}")
    shell.run(f"{command} --name n{number} --address {address} {settings} >node.log 2>&1 &")
    # `kill -0` ends the wait if the node has ended.
    shell.wait_until(f"curl -fsk https://{address}:8001/readyz || ! kill -0 $!")
    shell.run("cat node.log; kill -0 $!")


@pytest.fixture
def start_recipe(host: Host, login: dict[str, str]) -> Iterator[Callable[[str], Recipe]]:
    with ExitStack() as stack:
        yield lambda name: Recipe(name, host, login, stack)
