"""The examples work with the key and the certificate of a cluster that `dynamo init` has made."""

import hmac
import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from PIL import Image

from tests.support.machines import Machine
from tests.support.processes import ROOT
from tests.support.transcripts import find_differences, make_script, read_sections

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl"),
]

EXAMPLES = ROOT / "examples"
CURL = 'curl -fsS --cacert "$DYNAMO_CA" -H "Authorization: Bearer $DYNAMO_KEY"'


@contextmanager
def initialized(folder: Path) -> Iterator[Machine]:
    """Return a machine with a running node and the variables of docs/reference/api.md."""
    with ExitStack() as closing:
        try:
            machine = Machine(folder / "machine", None, closing)
            machine.run("ip link set lo up; ip address add 192.0.2.1/32 dev lo")
        except (AssertionError, FileNotFoundError) as error:
            pytest.skip(f"this machine cannot have networks of its own: {error}")
        machine.leave_running("dynamo init --name n1 --address 192.0.2.1", until="DYNAMO_KEY=")
        secrets = machine.folder / "data/n1/secrets"
        machine.env |= {
            "NODE": "https://192.0.2.1:8001",
            "DYNAMO_CA": str(secrets / "ca.pem"),
            "DYNAMO_KEY": (secrets / "first_key").read_text().strip(),
        }
        yield machine


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with initialized(tmp_path_factory.mktemp("init")) as made:
        yield made


def test_the_commands_about_keys_print_what_the_page_shows(machine: Machine) -> None:
    steps = read_sections(ROOT / "docs/reference/api.md")["Authentication"]
    (machine.folder / "keys.sh").write_text(make_script(steps))
    printed = machine.run("env -u NODE -u DYNAMO_KEY -u DYNAMO_CA bash keys.sh")
    assert find_differences(steps, printed) == []


def test_shopping_cart_and_follower_examples_work(machine: Machine) -> None:
    assert machine.run(f"python {EXAMPLES}/shopping_cart.py add milk") == "milk\n"
    assert machine.run(f"python {EXAMPLES}/follow.py carts 0") == 'stored "alice"\n'


def test_commit_log_and_lock_examples_work(machine: Machine) -> None:
    assert machine.run(f"python {EXAMPLES}/commit_log.py one two") == "0 one\n1 two\n"
    assert "with token 1." in machine.run(f"python {EXAMPLES}/lock.py alice")


def test_thumbnail_example_works(machine: Machine) -> None:
    (machine.folder / "secret").write_text("a long random text")
    machine.leave_running(f"SECRET_FILE=secret python {EXAMPLES}/thumbnails.py 8080", "Waiting")
    Image.new("RGB", (512, 256)).save(machine.folder / "cat.png")
    event = json.dumps(
        {"Records": [{"s3": {"bucket": {"name": "photos"}, "object": {"key": "c"}}}]}
    )
    signature = hmac.digest(b"a long random text", event.encode(), "sha256").hex()
    machine.run(
        f"{CURL} -T cat.png $NODE/v1/buckets/photos/objects/c\n"
        f"curl -fsS -H 'X-Dynamo-Signature: sha256={signature}' -d '{event}' 127.0.0.1:8080\n"
        f"{CURL} -o small.jpg $NODE/v1/buckets/thumbnails/objects/c"
    )
    assert Image.open(machine.folder / "small.jpg").size == (256, 128)


@pytest.mark.parametrize("example", ["shopping_cart.py show", "follow.py carts 0", "lock.py bob"])
def test_the_certificate_is_checked(machine: Machine, example: str) -> None:
    printed = machine.run(f"! env -u DYNAMO_CA python {EXAMPLES}/{example} 2>&1")
    assert "CERTIFICATE_VERIFY_FAILED" in printed
    assert "Traceback" not in printed


@pytest.mark.parametrize("example", ["shopping_cart.py show", "follow.py carts 0", "commit_log.py"])
def test_an_example_without_a_key_says_how_to_give_one(machine: Machine, example: str) -> None:
    assert "Set DYNAMO_KEY" in machine.run(f"! env -u DYNAMO_KEY python {EXAMPLES}/{example} 2>&1")


def test_a_node_is_embedded_beside_the_cluster_and_in_its_place(tmp_path: Path) -> None:
    stored = "stored by a program that is its own server\n"
    with initialized(tmp_path) as machine:
        assert machine.run(f"python {EXAMPLES}/embedded_node.py own").endswith(stored)
        machine.processes[0].terminate()
        machine.processes[0].communicate(timeout=60)
        assert machine.run(f"python {EXAMPLES}/embedded_node.py node.yaml").endswith(stored)
