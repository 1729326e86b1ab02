"""Tests that a reader can install a cluster and recover it by typing what the guides show.

The other guides continue with the cluster of the first. The test supplies what happens between
the commands: the failures, and the new disks and machines.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from shlex import quote

import pytest

from tests.support.processes import ROOT
from tests.support.terminals import Network, Terminal, TypedStep, read_guide
from tests.support.transcripts import Step

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl"),
]

FIRST_CLUSTER = ROOT / "docs/guides/first-cluster.md"
RECOVERY = ROOT / "docs/guides/recovery.md"
SCALING = ROOT / "docs/guides/scaling.md"
SECRETS = "/var/lib/dynamo/secrets"
PASSPHRASE = "passphrase-of-the-backup"
NEW_DISK = "mkdir -p {0} && mount -t tmpfs -o size=20g disk {0}"
SERVICE_VARIABLES = (
    "DYNAMO_REPAIR_REBUILD_AFTER=2s DYNAMO_GOSSIP_PROBE_INTERVAL=3 "
    "DYNAMO_GOSSIP_PROBE_TIMEOUT=1 DYNAMO_GOSSIP_PROBE_DEADLINE=2.8"
)
"""An eviction takes seconds rather than an hour, and a busy node is not taken for dead."""

Sections = dict[str, list[TypedStep]]


def add_machine(network: Network, name: str, address: str) -> Terminal:
    terminal = network.add_machine(name, address)
    terminal.run(f"SERVICE_VARIABLES='{SERVICE_VARIABLES}'")
    return terminal


def move_steps(
    steps: list[TypedStep], name: str, address: str, shown_address: str = "192.0.2.13"
) -> list[TypedStep]:
    """Return the steps that set up one machine at `shown_address`, for another machine."""
    (shown_name,) = {typed.machine for typed in steps}

    def move(text: str) -> str:
        return text.replace(shown_name, name).replace(shown_address, address)

    return [
        TypedStep(name, Step(move(typed.step.command), move(typed.step.output))) for typed in steps
    ]


def wait_for_problem(network: Network, text: str) -> None:
    """Wait until n1 reports a problem with this text. curl costs less than `dynamo status`."""
    network.terminals["n1"].run_until(
        f'curl -s --cacert {SECRETS}/ca.pem -H "Authorization: Bearer $(cat {SECRETS}/admin)" '
        f"https://192.0.2.1:8001/v1/problems | grep '{text}'"
    )


def wait_for_new_node(network: Network, address: str) -> None:
    """Wait for a node that n1 may not know yet. It refuses the token until it has the keys."""
    network.terminals["n1"].run_until(f"dynamo wait --node https://{address}:8001")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    """The machines of a reader who has followed the first guide."""
    with ExitStack() as closing:
        network = Network(tmp_path, closing)
        for number in (1, 2, 3):
            add_machine(network, f"n{number}", f"192.0.2.{number}")
        sections = read_guide(FIRST_CLUSTER)
        _, *joining = sections["Join the other nodes"]
        sections["Join the other nodes"] += move_steps(joining, "n3", "192.0.2.3", "192.0.2.2")
        for steps in sections.values():
            network.follow(steps)
        yield network


def check_secrets(network: Network) -> None:
    first, second = (
        set(network.terminals[name].run(f"ls {SECRETS}").split()) for name in ("n1", "n2")
    )
    assert first - second == {"admin", "first_key"}
    assert second >= {"cluster", "ca.pem"}


def replace_disk(network: Network, sections: Sections) -> None:
    """Add n4 with two disks, and replace one of them."""
    n4 = add_machine(network, "n4", "192.0.2.4")
    n4.run(f"{NEW_DISK.format('/mnt/a')} && {NEW_DISK.format('/mnt/b')}")
    n4.run("export DYNAMO_NODE_DISKS=/mnt/a,/mnt/b")
    network.follow(move_steps(sections["Setting up the new machine"], "n4", "192.0.2.4"))
    wait_for_new_node(network, "192.0.2.4")
    n4.run("umount --lazy /mnt/b")
    wait_for_problem(network, "/mnt/b of n4 is not mounted")
    listing, *replacement = sections["One of several disks"]
    network.follow([listing])
    n4.run(NEW_DISK.format("/mnt/b"))
    network.follow(replacement)


def replace_data_directory(network: Network, sections: Sections) -> None:
    network.follow(sections["A disk died"])
    network.terminals["n2"].run("rm -r /var/lib/dynamo/*")
    network.follow(sections["Joining with an empty directory"])


def replace_machine(network: Network, sections: Sections) -> None:
    network.terminals["n3"].power_off()
    wait_for_problem(network, "n3 is down")
    network.follow(sections["A machine died"])
    add_machine(network, "n3", "192.0.2.13")
    network.follow([*sections["Setting up the new machine"], *sections["Waiting for the data"]])


def replace_evicted_machine(network: Network, sections: Sections) -> None:
    network.terminals["n3"].power_off()
    network.terminals["n1"].run("dynamo rebuild resume")
    wait_for_problem(network, "n3 is evicted")
    network.terminals["n1"].run("dynamo wait")
    _, advice = sections["A machine died"]
    network.follow([*sections["After an eviction"], *sections["Before you start"], advice])
    add_machine(network, "n3", "192.0.2.13")
    network.follow(sections["Setting up the new machine"])
    wait_for_new_node(network, "192.0.2.13")
    network.follow(sections["Waiting for the data"])


def change_address(network: Network, sections: Sections) -> None:
    network.follow(sections["Changing a node's address"])
    network.terminals["n2"].run("ip address flush eth0 && ip address add 192.0.2.12/24 dev eth0")
    network.follow(sections["Starting at the new address"])


def replace_two_machines(network: Network, sections: Sections) -> None:
    addresses = {"n2": "192.0.2.12", "n3": "192.0.2.13"}
    for name in addresses:
        network.terminals[name].power_off()
    network.terminals["n1"].run_until("dynamo status | grep 'n2 and n3 are down'")
    network.follow(sections["Several machines"])
    for name, address in addresses.items():
        add_machine(network, name, address)
        network.follow(move_steps(sections["Setting up the new machine"], name, address))
    network.follow(sections["Checking for damage"])


def restore_deleted_files(network: Network, sections: Sections) -> None:
    """Fill a versioned bucket, make a backup, and undo three kinds of delete."""
    n1 = network.terminals["n1"]
    n1.run("dynamo bucket make photos --s3 --versioning on")
    for name in ("cat", "dog"):
        n1.run(f"head -c 2400000 /dev/urandom | dynamo cp - photos/2026/{name}.jpg")
    n1.run(f"mkdir /mnt/backup && echo {PASSPHRASE} > ~/.backup-passphrase")
    n1.run(f"DYNAMO_BACKUP_PASSPHRASE={PASSPHRASE} dynamo backup make /mnt/backup/store")
    for accident, heading in (
        ("dynamo rm -r photos/2026/ --yes", "From old versions"),
        ("dynamo bucket rm photos --yes", "A deleted bucket"),
        ("dynamo rm check/hello.txt", "From a backup"),
    ):
        n1.run(accident)
        network.follow(sections[heading])


def restore_cluster(network: Network, sections: Sections) -> None:
    """Lose all machines, and keep only the backup of `restore_deleted_files`."""
    backup = network.terminals["n1"].folder / "mnt/backup"
    for terminal in network.terminals.values():
        terminal.power_off()
    n1 = add_machine(network, "n1", "192.0.2.1")
    n1.run(f"cp -a {quote(str(backup))} /mnt && echo {PASSPHRASE} > ~/.backup-passphrase")
    network.follow(sections["Everything is gone"])
    n1.run("dynamo bucket ls && dynamo mirror ls")  # A revoked key in the login would fail these.


USUAL_LOSSES = (replace_machine, change_address)
ALL_LOSSES = (
    replace_disk,
    replace_data_directory,
    *USUAL_LOSSES,
    replace_evicted_machine,
    replace_two_machines,
)


@pytest.mark.parametrize(
    "losses",
    [
        pytest.param(USUAL_LOSSES, id="three-nodes"),
        pytest.param(ALL_LOSSES, id="four-nodes", marks=pytest.mark.repetition),
    ],
)
def test_a_cluster_is_installed_and_repaired_as_the_guides_show(
    network: Network, losses: tuple[Callable[[Network, Sections], None], ...]
) -> None:
    check_secrets(network)
    sections = read_guide(RECOVERY) | read_guide(SCALING)
    network.follow(sections["Before you start"])
    for repair_loss in losses:
        repair_loss(network, sections)
    network.follow(sections["Afterwards"])
    n1 = network.terminals["n1"]
    assert n1.run("dynamo where check/hello.txt").count("has it") == 3
    if losses == ALL_LOSSES:
        restore_deleted_files(network, sections)
        restore_cluster(network, sections)
        assert {typed for steps in sections.values() for typed in steps} <= network.typed_steps
