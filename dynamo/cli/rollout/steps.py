"""The steps of an upgrade in Kubernetes."""

from collections.abc import Sequence

import click

from dynamo.cli.rollout import rules
from dynamo.cli.rollout.kubernetes import Pod, StatefulSet
from dynamo.cli.rollout.nodes import Nodes
from dynamo.cli.rollout.rules import HealthReport, Statuses
from dynamo.cli.rollout.waiting import Waiter
from dynamo.client.failure import EXIT_TEMPFAIL, Failure
from dynamo.client.node_client import Timing
from dynamo.text.phrases import (
    escape_control_chars,
    render_duration,
    render_names,
    render_with_verb,
)

POD_TIMEOUT_S = 3600.0
"""The timeout for replacing one pod."""

CHECK_TIMEOUT_S = 60.0
"""The timeout for the pre-upgrade checks."""

STUCK_AFTER_S = 15.0
"""How long a ring member must stay unready before it is replaced. It may be finding its peers."""

_MANUAL_STEP = (
    "If this persists, check with `kubectl logs {pod}` that it is not rebuilding its store, and "
    "run `kubectl delete pod {pod}`. Requests may fail while it restarts."
)


class Rollout:
    """A rolling upgrade."""

    def __init__(self, stateful_set: StatefulSet, nodes: Nodes, timing: Timing) -> None:
        self._stateful_set = stateful_set
        self._nodes = nodes
        self._timing = timing
        self._waiter = Waiter(timing, stateful_set.namespace, f"{stateful_set.name}-0")
        self._drained_processes: set[str] = set()
        self._has_replaced = False
        self._has_freed_machine = False
        self._stuck_pod: Pod | None = None
        self._stuck_since = 0.0
        self._absent_names: list[str] = []
        """The evicted nodes that the upgrade has not waited for."""

    def prepare(self, node_count: int) -> None:
        """Raise `Failure` if scaling down to `node_count` would stop a ring member."""

        def check_upgrade() -> None:
            pods = self._list_pods()
            if pods[node_count:]:
                self._refuse_to_stop_members(pods, node_count)
            self._stateful_set.drop_rolling_update()

        self._waiter.retry(
            check_upgrade, CHECK_TIMEOUT_S, "The upgrade was not started, and nothing was changed."
        )

    def replace_pods(self) -> None:
        """Replace all outdated pods, and wait until the cluster is healthy."""
        timeout_message = (
            f"The upgrade timed out after {render_duration(POD_TIMEOUT_S)}, and will stop no "
            "more nodes. Old and new nodes work together. When `dynamo wait` succeeds, repeat "
            "the Helm command."
        )
        while self._waiter.retry(self._replace_next_pod, POD_TIMEOUT_S, timeout_message):
            self._has_replaced = True
            self._drained_processes.clear()
        if self._absent_names:
            names = render_names(self._absent_names)
            click.echo(f"Evicted and down: {names}. The other nodes are healthy.")
        else:
            click.echo(
                "All nodes are healthy." if self._has_replaced else "No pod has to be replaced."
            )

    def _list_pods(self) -> list[Pod]:
        pods = self._stateful_set.list_pods()
        if running_pods := [pod for pod in pods if pod.is_running]:
            self._waiter.pod = max(running_pods, key=lambda pod: pod.is_ready).name
        return pods

    def _refuse_to_stop_members(self, pods: Sequence[Pod], node_count: int) -> None:
        health = self._check_health(pods)
        statuses = self._fetch_statuses(pods) if health.cluster is None else {}
        members = rules.list_ring_members(pods, health, statuses)
        if members is None and rules.is_ringless_but_for_pending(pods, statuses):
            self._refuse_to_abandon_volumes(pods)
            return
        if members is None:
            raise Failure(
                t"Scaling from {len(pods)} nodes to {node_count} needs a reachable node to confirm "
                t"which nodes have left the ring. {health.wait_reason} Repair the release first, "
                t"with nodes={len(pods)}.",
                EXIT_TEMPFAIL,
            )
        names = [pod.name for pod in pods[node_count:] if pod.name in members]
        if names and rules.list_members_without_partitions(health).issuperset(names):
            raise Failure(
                t"The cluster still lists {render_names(names)}, without partitions. Unless it is "
                t"already leaving, run `dynamo ring leave {names[-1]}`.",
                EXIT_TEMPFAIL,
            )
        if names:
            raise Failure(
                t"With nodes={node_count} this upgrade would stop {render_names(names)} "
                t"permanently, although the ring still stores files there. Nothing was changed. "
                t"Keep nodes={len(pods)}, or first run `dynamo ring leave {names[-1]}`."
            )

    def _refuse_to_abandon_volumes(self, pods: Sequence[Pod]) -> None:
        """Keep empty nodes from dropping a seed that has the data, and founding another store."""
        for pod in pods:
            if pod.scheduling_error and not self._stateful_set.has_unused_volumes(pod.name):
                raise Failure(
                    t"The running nodes are empty, but the pending pod {pod.name} may have the "
                    t"data. Keep nodes={len(pods)}, and give it a machine, if need be with "
                    t"oneNodePerMachine=false. Only if it has no data, delete its "
                    t"PersistentVolumeClaims, and run `kubectl delete pod {pod.name}`.",
                    EXIT_TEMPFAIL,
                )

    def _replace_next_pod(self) -> bool:
        """Stop an outdated pod. Return False once none is left and the cluster is healthy."""
        pods = self._list_pods()
        outdated_pods = rules.list_outdated(pods)
        if not outdated_pods and not self._has_replaced:
            return False
        if self._reschedule_barred_pods(pods):
            return True
        health = self._check_health(pods)
        if health.wait_reason:
            pods = [self._correct_readiness(pod) for pod in pods]
        if pod := rules.find_down_pod(pods, health):
            return self._replace(pod)
        if awaited_pods := rules.list_awaited_pods(pods, health):
            statuses = self._fetch_statuses(pods)
            if pod := self._find_stuck_pod(pods, awaited_pods, statuses):
                return self._replace(pod)
            failure = Failure(_describe_wait(awaited_pods, health, statuses), EXIT_TEMPFAIL)
            may_be_endless = health.cluster is None or any(pod.is_barred for pod in awaited_pods)
            if outdated_pods and may_be_endless and self._stuck_pod is None:
                failure.add_advice(_MANUAL_STEP.format(pod=outdated_pods[0].name))
            raise failure
        self._stuck_pod = None
        if health.wait_reason:
            raise Failure(health.wait_reason, EXIT_TEMPFAIL)
        exempt_names = [pod.name for pod in pods if not pod.is_ready]
        if outdated_pods:
            # The disruption budget counts these pods, so it would refuse every eviction.
            return self._replace(outdated_pods[0], ignores_budget=bool(exempt_names))
        self._absent_names = exempt_names
        return False

    def _correct_readiness(self, pod: Pod) -> Pod:
        """Count a pod as unready if it passes its probe only because no other can do more."""
        status = self._nodes.fetch_status(pod.name) if pod.is_ready else None
        return pod._replace(is_ready=False) if status and status.problem else pod

    def _replace(self, pod: Pod, *, ignores_budget: bool = False) -> bool:
        self._stateful_set.remove_pod(pod, ignores_budget=ignores_budget)
        self._stuck_pod = None
        self._has_freed_machine |= not pod.scheduling_error
        click.echo(f"Replacing {pod.name}.")
        return True

    def _reschedule_barred_pods(self, pods: Sequence[Pod]) -> bool:
        """Recreate them once a replaced pod is gone, and return True if there were any.

        The scheduler would take five minutes to notice that their obstacle is gone.
        """
        if not (self._has_freed_machine and all(pod.uid for pod in pods)):
            return False
        barred_pods = [pod for pod in pods if pod.is_barred]
        for pod in barred_pods:
            self._stateful_set.remove_pod(pod)
            click.echo(f"Scheduling {pod.name} again.")
        self._has_freed_machine = False
        return bool(barred_pods)

    def _find_stuck_pod(
        self, pods: Sequence[Pod], unready_pods: Sequence[Pod], statuses: Statuses
    ) -> Pod | None:
        """Return an unready pod that runs, and whose replacement endangers nothing."""
        pod = None
        if not any(pod.is_ready for pod in pods):
            if pod := rules.find_pod_without_ring(pods, statuses):
                return pod
            pod = rules.find_idle_pod(pods, statuses)
        if pod is None and (pod := rules.find_pod_with_shared_problem(unready_pods, statuses)):
            witnesses = [pod.name for pod in pods if pod.is_ready] or [pod.name]
            names = [pod.name for pod in unready_pods]
            if self._nodes.check_health(witnesses, self._drained_processes, names).wait_reason:
                pod = None
        if pod != self._stuck_pod:
            self._stuck_pod = pod
            self._stuck_since = self._timing.now()
        return pod if self._timing.now() - self._stuck_since >= STUCK_AFTER_S else None

    def _check_health(self, pods: Sequence[Pod]) -> HealthReport:
        names = [pod.name for pod in pods if pod.is_ready]
        return self._nodes.check_health(names, self._drained_processes)

    def _fetch_statuses(self, pods: Sequence[Pod]) -> Statuses:
        names = (pod.name for pod in pods if pod.is_running and not pod.is_ready)
        return {name: status for name in names if (status := self._nodes.fetch_status(name))}


def _describe_wait(unready_pods: Sequence[Pod], health: HealthReport, statuses: Statuses) -> str:
    names = [pod.name for pod in unready_pods]
    sentences = [health.wait_reason or f"{render_with_verb(names)} not ready."]
    if health.cluster is None:
        sentences += [f"{name} reports {s.problem}." for name, s in statuses.items() if s.problem]
    if pending_pod := next((pod for pod in unready_pods if pod.scheduling_error), None):
        error = pending_pod.scheduling_error.partition(". ")[0].removesuffix(".")
        sentences.append(f"Kubernetes finds no machine for {pending_pod.name} ({error}).")
    return escape_control_chars(" ".join(sentences))
