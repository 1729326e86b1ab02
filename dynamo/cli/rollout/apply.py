"""Runs `dynamo apply` in a job of the chart."""

import io
from collections.abc import Sequence
from contextlib import redirect_stderr
from functools import partial

import click

from dynamo.cli.rollout.nodes import Nodes
from dynamo.cli.rollout.waiting import Waiter
from dynamo.cli.root import CommandFailed, root
from dynamo.cli.support.session import Session
from dynamo.client.failure import EXIT_TEMPFAIL, Failure

READY_TIMEOUT_S = 3600.0
_ADVICE = {
    "force": "\nFor --force, set the value apply.force.",
    "yes": "\nFor --yes, set the value apply.compliance.",
}


def apply_file(nodes: Nodes, pods: Sequence[str], waiter: Waiter, arguments: list[str]) -> None:
    """Wait for a ready node, and run the command through it. Raise `Failure`."""
    waiter.pod = waiter.retry(
        partial(_find_ready_pod, nodes, pods),
        READY_TIMEOUT_S,
        "The file was not applied. When a node is ready, run the Helm upgrade again.",
    )
    # A new session also learns the other members, and so survives a restart of this one.
    session = Session()
    session.login = nodes.open_session(waiter.pod).login
    notes = io.StringIO()
    try:
        with redirect_stderr(notes):
            root.main(["apply", *arguments], "dynamo", standalone_mode=False, obj=session)
    except CommandFailed as error:
        failure = error.failure
        message = waiter.qualify_commands(failure.message) + _ADVICE.get(failure.subject, "")
        raise Failure(message, failure.exit_code) from None
    finally:
        click.echo(waiter.qualify_commands(notes.getvalue()), nl=False)


def _find_ready_pod(nodes: Nodes, pods: Sequence[str]) -> str:
    for pod in pods:
        if (status := nodes.fetch_status(pod)) and not status.problem:
            return pod
    raise Failure(
        "No node is ready. If this persists, `kubectl get events` and `dynamo doctor` say why.",
        EXIT_TEMPFAIL,
    )
