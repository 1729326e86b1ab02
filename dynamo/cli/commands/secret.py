"""The subcommands `dynamo secret rotate` and `drop-ca`."""

import click

from dynamo import api
from dynamo.api.secret import SecretStateJson
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.roster import describe_absence, list_absent_evicted
from dynamo.cli.support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import Failure
from dynamo.client.login import read_login, store_login
from dynamo.text.phrases import escape_control_chars, render_names
lazy from dynamo.config.client_certificates import filter_external_ca_pems

POLL_S = 0.25
_STEPS = {1: "receive the new secret", 2: "use it", 3: "reject the old secret"}


@click.group(cls=AliasGroup)
def command() -> None:
    """Rotate the cluster secret."""


@command.command("rotate")
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    help="Exclude this down node. It can rejoin only after you install the new secret on it.",
)
@click.option("--timeout", type=SECONDS, default=60.0, help="Seconds to wait.  [default: 60]")
@with_yes_option
@with_cluster
def rotate(session: Session, without: tuple[str, ...], timeout: float, yes: bool) -> None:
    """Replace the cluster secret on all nodes, without downtime.

    The nodes complete the rotation even if this command is interrupted. If a rotation is already
    running, the command waits for it.
    """
    client = session.client()
    if client.call(api.secret.get_secret_change()).value.step in (0, 3):
        cluster = client.fetch_cluster().value
        for node in list_absent_evicted(cluster):
            warn(t"{describe_absence(cluster, node.name)} It will not get the new secret.")
        confirm(
            "Rotate the cluster secret? Each node will store the new one in its data directory, "
            "next to the encrypted files. New nodes will need it to join.",
            yes,
        )
    # A retry could start a second rotation.
    response = client.call(
        api.secret.rotate_secret(api.secret.SecretRotationJson(list(without))), repeat=False
    )
    deadline = session.timing.now() + timeout
    printed_step = 0
    while True:
        state = response.value
        for step in range(printed_step + 1, state.step + 1):
            print_message(t"Step {step} of 3: the nodes {_STEPS[step]}.")
        printed_step = max(printed_step, state.step)
        if state.step == 3 and not state.waits_for:
            break
        if session.timing.now() >= deadline:
            raise Failure(_explain_wait(state))
        session.timing.sleep(POLL_S)
        response = client.call(api.secret.get_secret_change())
    session.report_result(response, explain_completion(state))
    if state.without and not state.is_withheld:
        raise Failure(
            t"{render_names(state.without)} may have the new secret, "
            t"because this rotation stored it in the cluster. Run the command again."
        )


def _explain_wait(state: SecretStateJson) -> str:
    waits = (f"Waiting for {node}. {reason}".strip() for node, reason in state.waits_for.items())
    message = escape_control_chars(
        " ".join(["The rotation is incomplete, and the old secret is still valid.", *waits])
    )
    if state.step == 3:
        return f"{message} Each node will complete the rotation automatically."
    return (
        f"{message} The rotation continues in the background. To exclude a node that stays down:  "
        "dynamo secret rotate --without NODE"
    )


def explain_completion(state: SecretStateJson) -> str:
    lines = [
        "The cluster has a new secret. It is in secrets/cluster in the data directory of each "
        "node. Make a copy, and keep the old secret too: earlier snapshots of disks need it."
    ]
    if state.configured:
        lines.append(
            "Also update the configuration of "
            f"{escape_control_chars(render_names(state.configured))}. No restart is "
            "needed, but a node with an empty data directory cannot join with the old secret."
        )
    if absent_nodes := [*state.without, *state.evicted]:
        lines.append(_explain_exclusion(state, escape_control_chars(render_names(absent_nodes))))
    if state.next_ca:
        lines.append(
            "Clients can keep their ca.pem. However, anyone with the old secret can still "
            "impersonate a node to them. If it has leaked, distribute the new secrets/ca.pem and "
            "run `dynamo secret drop-ca`."
        )
    return "\n".join(lines)


def _explain_exclusion(state: SecretStateJson, names: str) -> str:
    """Say whether the nodes that have missed the rotation can rejoin."""
    advice = (
        f"Before {names} can rejoin, "
        "replace the old secret there, in secrets/cluster or in the configuration."
    )
    if not state.has_own_ca:
        return advice
    if state.requires_proof:
        return f"{advice} A certificate alone admits no node."
    return (
        f"This does NOT lock out {names}, because your certificates admit the nodes. For that, "
        "replace the CA in cluster.tls.ca, or repeat the exclusion. A node that should return "
        "needs the new secret."
    )


@command.command("drop-ca")
@with_yes_option
@with_cluster
def drop_ca(session: Session, yes: bool) -> None:
    """Retire the CA of an earlier secret, and print the current CA.

    First give all clients the secrets/ca.pem written by the rotation, which contains both CAs.
    Afterwards distribute the file again, so that clients stop trusting the old CA.
    """
    client = session.client()
    ca = client.call(api.secret.get_secret_change()).value.next_ca
    if ca is None:
        click.echo("There is no earlier CA to retire.", err=True)
        return
    confirm("Clients with a ca.pem from before the rotation will be locked out. Continue?", yes)
    saved_login = read_login()
    is_saved_ca = bool(saved_login.ca) and saved_login.ca == session.login.ca
    if is_saved_ca:  # Trust both CAs, so that the login works even if the request fails.
        store_login(saved_login._replace(ca=saved_login.ca + ca))
    client.call(api.secret.drop_former_ca())
    if is_saved_ca:
        store_login(
            saved_login._replace(ca=filter_external_ca_pems(saved_login.ca.encode()).decode() + ca)
        )
    click.echo(ca, nl=False)
    click.echo(
        "This is the new secrets/ca.pem." + (" Your login was updated." if is_saved_ca else ""),
        err=True,
    )
