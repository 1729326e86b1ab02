"""Asks the nodes in the pods about themselves and their cluster."""

from collections.abc import Container, Sequence

import attrs

from dynamo import api
from dynamo.cli.health import check_cluster
from dynamo.cli.rollout.rules import HealthReport, NodeStatus
from dynamo.cli.support.session import ReportingNodeList, Session
from dynamo.cli.verdict import MEMBER_TIMEOUT_S
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.login import Login
from dynamo.client.network_errors import NetworkError

STATUS_TIMEOUT_S = 3 * MEMBER_TIMEOUT_S


@attrs.frozen
class Nodes:
    """The nodes of a release, each at `POD.domain:port`."""

    domain: str
    port: int
    admin_token: str = attrs.field(repr=False)
    authorities: str
    """The trusted CA certificates in PEM."""

    def open_session(self, pod: str, scheme: str = "https") -> Session:
        """Return a session whose first request goes to this pod, without failover."""
        url = f"{scheme}://{pod}.{self.domain}:{self.port}"
        session = Session()
        session.login = Login(url, admin_token=self.admin_token, ca=self.authorities)
        session.nodes = ReportingNodeList(url, None)
        session.nodes.is_quiet = True
        return session

    def check_health(
        self, pods: Sequence[str], drained_processes: set[str], may_be_unready: Container[str] = ()
    ) -> HealthReport:
        """Return what `dynamo wait` would find through the first of these pods that answers."""
        reason = "No pod is ready."
        for pod in pods:
            session = self.open_session(pod)
            try:
                state = check_cluster(session, drained_processes, may_be_unready)
            except Failure as failure:
                if failure.exit_code != EXIT_DENIED:
                    raise
                reason = (
                    "No node accepts the admin-token of the Secret. If the token is new, run "
                    "`dynamo wait`, and then delete one pod. The upgrade then continues."
                )
                continue
            reason = state.reason
            if state.response is not None:
                return HealthReport(state.response.value, reason)
        return HealthReport(None, reason)

    def fetch_status(self, pod: str) -> NodeStatus | None:
        """Return None if the pod does not answer."""
        # Like the kubelet's probe, this needs no certificate or token, which may be what is wrong.
        probe_client = self.open_session(pod, "http").client(STATUS_TIMEOUT_S)
        try:
            response = probe_client.call_once(api.cluster.check_readiness())
            problem = response.value.problem or ""
        except NetworkError, Failure:
            return None
        if response.status != 200 and not problem:
            return None
        try:
            client = self.open_session(pod).client(STATUS_TIMEOUT_S)
            cluster = client.call_once(api.cluster.get_cluster())
            return NodeStatus(problem, cluster.value if cluster.status == 200 else None)
        except NetworkError, Failure:
            return NodeStatus(problem)
