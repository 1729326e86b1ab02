"""The steps of an upgrade in Kubernetes, and the rule for which pod may stop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import click

from dynamo.cli.health import Json, check_cluster, is_in_ring
from dynamo.cli.rollout.kubernetes import Pod, StatefulSet
from dynamo.client.failure import EXIT_DENIED, EXIT_TEMPFAIL, Failure
from dynamo.client.node_client import Timing
from dynamo.client.session import Session
from dynamo.text.phrases import render_duration, render_names

POLL_S = 2.0
REPORT_INTERVAL_S = 10.0
"""The minimum interval between progress lines."""

POD_TIMEOUT_S = 3600.0
"""The timeout for replacing one pod."""

CHECK_TIMEOUT_S = 60.0
"""The timeout for the pre-upgrade checks."""

DOWN_STATES = ("dead", "left")


class ClusterHealthReport(NamedTuple):
    """The cluster as one of its nodes sees it."""

    members: Sequence[Json] | None
    """None if no node responded."""

    wait_reason: str
    """Empty if the cluster is healthy."""


def choose_pod_to_replace(pods: Sequence[Pod], health: ClusterHealthReport) -> Pod | None:
    """Return an outdated pod that is safe to stop now, if any.

    A node that is already down can always be replaced, which may even fix it. An unready pod may
    still serve its peers, so they must confirm that it is down.
    """
    outdated_pods = [pod for pod in reversed(pods) if pod.is_outdated]
    live_nodes = {
        member["name"] for member in health.members or () if member["liveness"] not in DOWN_STATES
    }
    for pod in outdated_pods:
        is_reported_down = health.members is not None and pod.name not in live_nodes
        if not pod.is_running or (is_reported_down and not pod.is_ready):
            return pod
    return outdated_pods[0] if outdated_pods and not unhealthy_reason(pods, health) else None


def unhealthy_reason(pods: Sequence[Pod], health: ClusterHealthReport) -> str:
    """Return why it is unsafe to stop another node, or ""."""
    unready_pods = [pod.name for pod in pods if not pod.is_ready]
    if unready_pods and not health.wait_reason:
        return (
            f"{render_names(unready_pods)} {'is' if len(unready_pods) == 1 else 'are'} not ready."
        )
    return health.wait_reason


class Rollout:
    """A rolling upgrade. `open_session(pod)` returns a session with the node in that pod."""

    def __init__(
        self,
        stateful_set: StatefulSet,
        open_session: Callable[[str], Session],
        timing: Timing,
    ) -> None:
        self._stateful_set = stateful_set
        self._open_session = open_session
        self._timing = timing
        self._drained_processes: set[str] = set()
        self._has_replaced = False

    def prepare(self, node_count: int) -> None:
        """Raise `Failure` if scaling down to `node_count` would stop a ring member."""

        def check_upgrade() -> None:
            pods = self._stateful_set.list_pods()
            if pods[node_count:]:
                self._refuse_to_stop_members(pods, node_count)
            self._stateful_set.drop_rolling_update()

        self._retry(
            check_upgrade, CHECK_TIMEOUT_S, "The upgrade was not started, and nothing was changed."
        )

    def replace_pods(self) -> None:
        """Replace all outdated pods, and wait until the cluster is healthy."""
        timeout_message = (
            f"The upgrade timed out after {render_duration(POD_TIMEOUT_S)}, and will stop no "
            "more nodes. Old and new nodes work together. When `dynamo wait` succeeds, run "
            "`helm upgrade` again."
        )
        while self._retry(self._replace_next_pod, POD_TIMEOUT_S, timeout_message):
            self._has_replaced = True
            self._drained_processes.clear()
        click.echo("All nodes are healthy." if self._has_replaced else "No pod has to be replaced.")

    def _refuse_to_stop_members(self, pods: Sequence[Pod], node_count: int) -> None:
        health = self._check_health(pods)
        if health.members is None:
            raise Failure(
                f"Scaling from {len(pods)} nodes to {node_count} needs a reachable node to confirm "
                f"which nodes have left the ring. {health.wait_reason}",
                EXIT_TEMPFAIL,
            )
        members = {member["name"] for member in health.members if is_in_ring(member)}
        if member_pods := [pod.name for pod in pods[node_count:] if pod.name in members]:
            raise Failure(
                f"With nodes={node_count} this upgrade would stop {render_names(member_pods)} "
                "permanently, although the ring still stores files there. Nothing was changed. "
                f"Pass --set nodes={len(pods)}, or first run `dynamo ring leave {member_pods[-1]}`."
            )

    def _replace_next_pod(self) -> bool:
        """Stop an outdated pod. Return False once none is left and the cluster is healthy."""
        pods = self._stateful_set.list_pods()
        is_done = not any(pod.is_outdated for pod in pods)
        if is_done and not self._has_replaced:
            return False
        health = self._check_health(pods)
        if (pod := choose_pod_to_replace(pods, health)) is not None:
            self._stateful_set.remove_pod(pod)
            click.echo(f"Replacing {pod.name}.")
            return True
        if reason := unhealthy_reason(pods, health):
            raise Failure(reason, EXIT_TEMPFAIL)
        return False

    def _check_health(self, pods: Sequence[Pod]) -> ClusterHealthReport:
        reason = "No pod is ready."
        for pod in (pod for pod in pods if pod.is_ready):
            try:
                response, reason = check_cluster(
                    self._open_session(pod.name), self._drained_processes
                )
            except Failure as failure:
                if failure.exit_code != EXIT_DENIED:
                    raise
                reason = (
                    "No node accepts the admin-token of the Secret. If the token is new, run "
                    "`dynamo wait` in a pod, and then delete that pod. The upgrade then "
                    "continues."
                )
                continue
            if response is not None:
                return ClusterHealthReport(response.json()["members"], reason)
        return ClusterHealthReport(None, reason)

    def _retry(
        self, step: Callable[[], bool | None], timeout_s: float, timeout_message: str
    ) -> bool | None:
        """Run a step again while it raises `EXIT_TEMPFAIL`, and print the reasons."""
        deadline = self._timing.now() + timeout_s
        reported_reason = ""
        next_report_at = self._timing.now()
        while True:
            try:
                return step()
            except Failure as failure:
                if failure.exit_code != EXIT_TEMPFAIL:
                    raise
                if self._timing.now() >= deadline:
                    raise Failure(f"{failure.message} {timeout_message}") from None
                if failure.message != reported_reason and self._timing.now() >= next_report_at:
                    reported_reason = failure.message
                    next_report_at = self._timing.now() + REPORT_INTERVAL_S
                    click.echo(f"Waiting. {reported_reason}")
            self._timing.sleep(POLL_S)
