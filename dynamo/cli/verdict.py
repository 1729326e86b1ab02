"""Fetches the problems and the readiness of all nodes for `dynamo status`, `doctor` and `wait`.

One node gathers them. The command itself asks only the nodes that this one cannot ask.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from dynamo import api
from dynamo.api.cluster import ClusterJson, MemberJson
from dynamo.api.problem_reports import (
    HEALTH_UNKNOWN,
    REPLICAS_LOST,
    SEED_VETOED,
    SURVEY_CODES,
    make_unknown_problem,
    merge_reports,
)
from dynamo.api.problems import (
    BaseProblemJson,
    ClusterHealthJson,
    NodeHealthJson,
    ProblemsJson,
    Remedy,
    Severity,
)
from dynamo.api.redundancy import FailureTolerance
from dynamo.cli.support.roster import is_in_ring
from dynamo.cli.support.session import Session
from dynamo.cli.support.threads import run_calls
from dynamo.client.calls import Answer, NodeAnswer
from dynamo.client.failure import Failure
from dynamo.client.network_errors import NetworkError
from dynamo.client.node_client import NodeClient

QUERIED_MEMBERS_MAX = 64
"""The maximum number of members queried for their local problems."""

MEMBER_TIMEOUT_S = 2.0

_UNASKED_STATES = ("pending", "unreachable")
"""The states in which a node's API port may respond. A silent node would only delay the command."""

_EVICTION_CODE = "rebuild_done"
"""`dynamo wait` names evicted nodes itself, and judges only the others."""


class Verdict(NamedTuple):
    """What the nodes report."""

    problems: list[BaseProblemJson]
    tolerance: FailureTolerance | None
    response: NodeAnswer
    """The response of the node that was asked first."""


class Readiness(NamedTuple):
    """Whether the nodes serve clients."""

    obstacle: str
    """Why one of them does not, or ""."""

    caveats: Sequence[str] = ()
    """Why the cluster cannot be called healthy even so."""

    split: str = ""
    """Why a member and one of its seeds serve different stores, or ""."""

    loss: str = ""
    """The loss of all replicas that no operator has accepted, or ""."""


def fetch_verdict(session: Session, client: NodeClient, cluster: ClusterJson) -> Verdict:
    """Return the problems of all nodes. A node that nobody could ask is one of them."""
    health = _request_health(client)
    response: NodeAnswer = health
    report: ClusterHealthJson | ProblemsJson | None
    problems: list[BaseProblemJson]
    if health.status == 200:
        report = health.value
        problems = list(report.problems)
        unasked = [node.name for node in report.nodes if node.state in _UNASKED_STATES]
    else:
        response = own = client.call(api.problems.list_problems({}), accept=(500,))
        report = own.value if own.status == 200 else None
        problems = list(report.problems if report else _infer_problems(client, cluster))
        unasked = [name for name in _list_live_addresses(cluster) if name != cluster.node]
        problems += [make_unknown_problem(name, "unreachable") for name in unasked]
    skipped_codes = SURVEY_CODES if report else ()
    reports = {
        name: [problem for problem in member_problems if problem.code not in skipped_codes]
        for name, member_problems in _query_members(session, cluster, unasked).items()
    }
    names = {member.name for member in cluster.members}
    return Verdict(
        _add_reports(problems, reports, names), report.tolerance if report else None, response
    )


def fetch_readiness(session: Session, members: Sequence[MemberJson]) -> Readiness:
    """Check that these members serve clients."""
    response = _request_health(session.client())
    report = response.value if response.status == 200 else None
    nodes = {node.name: node for node in report.nodes} if report else {}
    reports = {}
    for member in members:
        name = member.name
        node = nodes.get(name) or NodeHealthJson(name, "unreachable")
        state = node.state
        reason = node.reason if state in ("ready", "not_ready") else None
        if state in _UNASKED_STATES:
            reason = _query_readiness(session.client_of_member(member.api, MEMBER_TIMEOUT_S))
        if reason:
            return Readiness(f"{name} is not ready. {reason}")
        if reason is None:
            return Readiness(make_unknown_problem(name, state).says)
        if state in _UNASKED_STATES:
            with suppress(Failure):  # Its health then stays unknown.
                reports[name] = _query_problems(session, name, member.api)
    problems = _add_reports(
        list(report.problems if report else ()), reports, {member.name for member in members}
    )
    caveats = [problem.says for problem in problems if _is_caveat(problem)]
    messages = {problem.code: problem.says for problem in reversed(problems)}
    return Readiness("", caveats, messages.get(SEED_VETOED, ""), messages.get(REPLICAS_LOST, ""))


def _add_reports(
    problems: list[BaseProblemJson], reports: dict[str, list[BaseProblemJson]], names: set[str]
) -> list[BaseProblemJson]:
    """Add the problems of the nodes that were asked directly, whose health is thus known."""
    problems = [p for p in problems if p.code != HEALTH_UNKNOWN or p.about not in reports]
    return merge_reports(problems, reports, names)


def _is_caveat(problem: BaseProblemJson) -> bool:
    """The caller checks redundancy afterwards, so an earlier survey's warnings do not count."""
    severity: str = problem.severity
    is_reported_elsewhere = problem.code in (_EVICTION_CODE, *SURVEY_CODES)
    return severity == "bad" or (severity == "warn" and not is_reported_elsewhere)


def _request_health(client: NodeClient) -> Answer[ClusterHealthJson]:
    return client.call(api.problems.get_cluster_health(), accept=(500,))


def _list_live_addresses(cluster: ClusterJson) -> dict[str, str]:
    return {m.name: m.api for m in cluster.members if m.liveness == "alive"}


def _query_members(
    session: Session, cluster: ClusterJson, names: Sequence[str]
) -> dict[str, list[BaseProblemJson]]:
    """Return the problems of those members that respond at their own address."""
    addresses = _list_live_addresses(cluster)
    live_names = [name for name in names if name in addresses][:QUERIED_MEMBERS_MAX]
    calls = [partial(_query_problems, session, name, addresses[name]) for name in live_names]
    reports = {}
    for name, outcome in zip(live_names, run_calls(calls), strict=True):
        with suppress(Failure):
            reports[name] = outcome.result()
    return reports


def _query_problems(session: Session, name: str, address: str) -> list[BaseProblemJson]:
    client = session.client_of_member(address, MEMBER_TIMEOUT_S)
    response = client.call(api.problems.list_problems({"scope": "node"}), accept=(500,))
    if response.status == 500:
        return [_failed_check_problem(name)]
    return list(response.value.problems)


def _query_readiness(client: NodeClient) -> str | None:
    """Return why a node does not serve clients, "" if it does, or None if that is unknown."""
    try:
        response = client.call_once(api.cluster.check_readiness())
    except NetworkError as error:
        # The other members may need seconds to notice that it has stopped.
        return "It is not running." if error.is_refused else None
    if response.status == 200 and b'"problem"' in response.body:  # It is full or read-only.
        report = response.value
        return str(report.detail or report.problem)
    return client.make_failure(response).message if response.status == 503 else ""


def _failed_check_problem(node: str) -> BaseProblemJson:
    message = f"{node} failed to list its problems, so its health is unknown."
    return _make_problem("check_failed", "warn", node, message, f"Read the log of {node}.")


def _infer_problems(client: NodeClient, cluster: ClusterJson) -> Iterator[BaseProblemJson]:
    """Infer problems from membership and readiness, if `/v1/problems` has failed."""
    node = cluster.node
    members = [m for m in cluster.members if is_in_ring(m)]
    for name in (m.name for m in members if m.liveness in ("dead", "left")):
        yield _make_problem("node_away", "warn", name, f"{name} is down.", f"Start {name} again.")
    if reason := _query_readiness(client):
        # No file is affected if the node only joins or leaves.
        is_active = any(m.name == node and m.role == "active" for m in members)
        message = f"{node} is not ready. {reason}"
        yield _make_problem("not_ready", "bad" if is_active else "warn", node, message)
    yield _failed_check_problem(node)


def _make_problem(
    code: str, severity: Severity, about: str, message: str, *remedies: str
) -> BaseProblemJson:
    return BaseProblemJson(code, severity, "", about, message, "", tuple(map(Remedy, remedies)))
