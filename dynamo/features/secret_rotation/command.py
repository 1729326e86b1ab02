"""The subcommands `dynamo secret rotate` and `drop-ca`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from dynamo.client.command_aliases import GroupWithOtherNames
from dynamo.client.failure import Failure
from dynamo.client.login import read_login, store_login
from dynamo.client.option_types import SECONDS
from dynamo.client.session import Session, confirm, with_cluster, with_yes
from dynamo.text.phrases import names, printable

Json = Mapping[str, Any]

POLL_S = 0.25
_STEPS = {1: "learn the new secret", 2: "use it", 3: "refuse the old secret"}


@click.group(cls=GroupWithOtherNames)
def command() -> None:
    """Change the secret that the nodes share."""


@command.command("rotate")
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    help="Withhold the new secret from this node, which is down. To return, it needs it by hand.",
)
@click.option("--timeout", type=SECONDS, default=60.0, help="Seconds to wait.  [default: 60]")
@with_yes
@with_cluster
def rotate(session: Session, without: tuple[str, ...], timeout: float, yes: bool) -> None:
    """Give all nodes a new random secret, while they serve. Clients notice nothing.

    The nodes finish the change by themselves, also if this command is interrupted. While they have
    not, the command only waits for them.
    """
    client = session.client()
    if client.ask("GET", "/v1/secret").json()["step"] in (0, 3):
        confirm(
            "Change the cluster's secret? Each node then has the new one in its data directory, "
            "beside the encrypted files, and new nodes need it.",
            yes,
        )
    # A second try could begin a second change.
    answer = client.ask("POST", "/v1/secret/rotate", body={"without": without}, repeat=False)
    until, shown = session.timing.now() + timeout, 0
    while True:
        state = answer.json()
        for step in range(shown + 1, state["step"] + 1):
            click.echo(f"Step {step} of 3: the nodes {_STEPS[step]}.", err=True)
        shown = max(shown, state["step"])
        if state["step"] == 3 and not state["waits_for"]:
            break
        if session.timing.now() >= until:
            raise Failure(_explain_wait(state))
        session.timing.sleep(POLL_S)
        answer = client.ask("GET", "/v1/secret")
    session.print_or_say(answer, _explain_end(state))
    if state["without"] and not state.get("is_withheld"):
        raise Failure(
            f"{printable(names(state['without']))} may have the new secret, because a node with "
            "release 0.4 handled the rotation. Upgrade the other nodes, and run the command again."
        )


def _explain_wait(state: Json) -> str:
    waits = (f"It waits for {node}. {why}".strip() for node, why in state["waits_for"].items())
    text = printable(
        " ".join(["The change has not ended, and the old secret still counts.", *waits])
    )
    if state["step"] == 3:
        return f"{text} Each node ends it by itself, as soon as it can."
    return (
        f"{text} The nodes go on by themselves. To exclude one that stays down:  "
        "dynamo secret rotate --without NODE"
    )


def _explain_end(state: Json) -> str:
    lines = [
        "The cluster has a new secret. It is in secrets/cluster in the data directory of each "
        "node. Make a copy, and keep the old secret too: earlier snapshots of disks need it."
    ]
    if state["configured"]:
        lines.append(
            f"Put it into the settings of {printable(names(state['configured']))} too. That needs "
            "no restart, but with an empty data directory and the old secret, a node cannot join."
        )
    if state["without"]:
        lines.append(
            f"Before {printable(names(state['without']))} can come back, put it there in the place "
            "of the old one: into secrets/cluster, or into the settings."
        )
    if state["next_ca"]:
        lines.append(
            "Clients keep their ca.pem. If the old secret has leaked, its holder can still pose as "
            "a node to them. Then give them the new secrets/ca.pem, and run "
            "`dynamo secret drop-ca`."
        )
    return "\n".join(lines)


@command.command("drop-ca")
@with_yes
@with_cluster
def drop_ca(session: Session, yes: bool) -> None:
    """Give up the certificate authority of a former secret, and print that of the present one.

    First give all clients secrets/ca.pem from after the rotation, which has both. Afterwards give
    them this file once more, so that they no longer trust the old authority.
    """
    client = session.client()
    ca = client.ask("GET", "/v1/secret").json()["next_ca"]
    if ca is None:
        click.echo("The nodes show no certificates of a former secret.", err=True)
        return
    confirm("Clients with a ca.pem from before the rotation will be locked out. Go on?", yes)
    stored = read_login()
    is_own = bool(stored.ca) and stored.ca == session.login.ca
    if is_own:  # Whatever becomes of the request, the login works.
        store_login(stored._replace(ca=stored.ca + ca))
    client.ask("DELETE", "/v1/secret/ca")
    if is_own:
        store_login(stored._replace(ca=ca))
    click.echo(ca, nl=False)
    click.echo("This is secrets/ca.pem now." + " Your login has it." * is_own, err=True)
