"""The steps of an upgrade in Kubernetes, and the rule for which pod may stop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import click

from dynamo.cli.health import Json, belongs, check_cluster
from dynamo.cli.rollout.kubernetes import Pod, StatefulSet
from dynamo.client.failure import NOT_ALLOWED, TRY_LATER, Failure
from dynamo.client.node_client import Timing
from dynamo.client.session import Session
from dynamo.text.phrases import names, span

POLL_S = 2.0
NEWS_S = 10.0
"""The minimum interval between progress lines."""

PATIENCE_S = 3600.0
"""The timeout for replacing one pod."""

CHECK_S = 60.0
"""The timeout for the pre-upgrade checks."""

AWAY = ("dead", "left")


class ClusterHealthCheck(NamedTuple):
    """The cluster as one of its nodes sees it."""

    members: Sequence[Json] | None
    """None if no node responded."""

    waits_for: str
    """Why the cluster is not healthy, or ""."""


def choose_pod(pods: Sequence[Pod], view: ClusterHealthCheck) -> Pod | None:
    """Return an outdated pod that is safe to stop now, if any.

    A node that is already down can always be replaced, which may even fix it. An unready pod may
    still serve its peers, so they must confirm that it is down.
    """
    outdated = [pod for pod in reversed(pods) if pod.is_outdated]
    there = {member["name"] for member in view.members or () if member["liveness"] not in AWAY}
    for pod in outdated:
        is_missed = view.members is not None and pod.name not in there
        if not pod.is_running or (is_missed and not pod.is_ready):
            return pod
    return outdated[0] if outdated and not why_not_healthy(pods, view) else None


def why_not_healthy(pods: Sequence[Pod], view: ClusterHealthCheck) -> str:
    """Return why it is unsafe to stop another node, or ""."""
    absent = [pod.name for pod in pods if not pod.is_ready]
    if absent and not view.waits_for:
        return f"{names(absent)} {'is' if len(absent) == 1 else 'are'} not ready."
    return view.waits_for


class Rollout:
    """A rolling upgrade. `session_of(pod)` returns a session with the node in that pod."""

    def __init__(
        self, pods: StatefulSet, session_of: Callable[[str], Session], timing: Timing
    ) -> None:
        self._set = pods
        self._session_of = session_of
        self._timing = timing
        self._delivered: set[str] = set()
        self._has_replaced = False

    def prepare(self, nodes: int) -> None:
        """Raise `Failure` if scaling down to `nodes` would stop a ring member."""

        def check() -> None:
            pods = self._set.pods()
            if pods[nodes:]:
                self._refuse_to_stop_members(pods, nodes)
            self._set.drop_rolling_update()

        self._retry(check, CHECK_S, "The upgrade was not started, and nothing was changed.")

    def replace_pods(self) -> None:
        """Replace all outdated pods, and wait until the cluster is healthy."""
        gives_up = (
            f"The upgrade timed out after {span(PATIENCE_S)}, and will stop no more nodes. Old "
            "and new nodes work together. When `dynamo wait` succeeds, run `helm upgrade` again."
        )
        while self._retry(self._replace_next, PATIENCE_S, gives_up):
            self._has_replaced = True
            self._delivered.clear()
        click.echo("All nodes are healthy." if self._has_replaced else "No pod has to be replaced.")

    def _refuse_to_stop_members(self, pods: Sequence[Pod], nodes: int) -> None:
        view = self._look(pods)
        if view.members is None:
            raise Failure(
                f"Scaling from {len(pods)} nodes to {nodes} needs a reachable node to confirm "
                f"which nodes have left the ring. {view.waits_for}",
                TRY_LATER,
            )
        members = {member["name"] for member in view.members if belongs(member)}
        if needed := [pod.name for pod in pods[nodes:] if pod.name in members]:
            raise Failure(
                f"With nodes={nodes} this upgrade would stop {names(needed)} permanently, "
                "although the ring still stores files there. Nothing was changed. Pass --set "
                f"nodes={len(pods)}, or first run `dynamo ring leave {needed[-1]}`."
            )

    def _replace_next(self) -> bool:
        """Stop an outdated pod. Return False once none is left and the cluster is healthy."""
        pods = self._set.pods()
        is_done = not any(pod.is_outdated for pod in pods)
        if is_done and not self._has_replaced:
            return False
        view = self._look(pods)
        if (pod := choose_pod(pods, view)) is not None:
            self._set.remove(pod)
            click.echo(f"Replacing {pod.name}.")
            return True
        if why := why_not_healthy(pods, view):
            raise Failure(why, TRY_LATER)
        return False

    def _look(self, pods: Sequence[Pod]) -> ClusterHealthCheck:
        why = "No pod is ready."
        for pod in (pod for pod in pods if pod.is_ready):
            try:
                answer, why = check_cluster(self._session_of(pod.name), self._delivered)
            except Failure as failure:
                if failure.exit_code != NOT_ALLOWED:
                    raise
                why = (
                    "No node accepts the admin-token of the Secret. If the token is new, run "
                    "`dynamo wait` in a pod, and then delete that pod. The upgrade then "
                    "continues."
                )
                continue
            if answer is not None:
                return ClusterHealthCheck(answer.json()["members"], why)
        return ClusterHealthCheck(None, why)

    def _retry(self, step: Callable[[], bool | None], seconds: float, gives_up: str) -> bool | None:
        """Run a step again while it raises `TRY_LATER`, and print the reasons."""
        until = self._timing.now() + seconds
        told = ""
        tell_at = self._timing.now()
        while True:
            try:
                return step()
            except Failure as failure:
                if failure.exit_code != TRY_LATER:
                    raise
                if self._timing.now() >= until:
                    raise Failure(f"{failure.message} {gives_up}") from None
                if failure.message != told and self._timing.now() >= tell_at:
                    told, tell_at = failure.message, self._timing.now() + NEWS_S
                    click.echo(f"Waiting. {told}")
            self._timing.sleep(POLL_S)
