"""Readable descriptions of schemes and fragments, for the CLI and the console."""

from collections.abc import Collection, Iterator

from dynamo.features.erasure_coding.rules.placement import CodePlan
from dynamo.kernel.hosts import format_member, host_of
from dynamo.text.phrases import format_count, format_names


def describe_code(plan: CodePlan) -> str:
    """Describe a plan's overhead and fault tolerance, and why k is reduced if it is."""
    return " ".join([*_explain_reduced_k(plan), *_describe_effect(plan)])


def _explain_reduced_k(plan: CodePlan) -> Iterator[str]:
    setting = plan.setting
    node_count = len(plan.ring.hosts)
    if plan.k == setting.k:
        return
    if plan.k == max(node_count - setting.m, 1):
        yield (
            f"{setting.code} needs {setting.k + setting.m} nodes, and the cluster has {node_count}."
        )
    else:
        zone_limit = format_count(setting.m, "fragment")
        yield (
            f"There are too few zones for {setting.code}, "
            f"because none may have more than {zone_limit}."
        )
    yield (
        f"So {plan.in_use} is in use for now."
        if plan.k > 1
        else "So files stay replicated for now."
    )


def _describe_effect(plan: CodePlan) -> Iterator[str]:
    copies = min(plan.copies, len(plan.ring.hosts))
    if plan.k == 1:
        replicas = format_count(copies, "replica")
        tolerance = f"survives the loss of {_format_nodes(copies - 1)}"
        yield (
            f"Each file has {replicas}, and {tolerance if copies > 1 else 'is lost with its node'}."
        )
        return
    yield f"Large files take {plan.storage_overhead:.3g} times their size instead of {copies}."
    if plan.survives < copies - 1:
        yield f"They survive the loss of only {format_count(plan.survives, 'node')}."
        yield f"Replicated files survive the loss of {copies - 1}."
    else:
        yield f"They survive the loss of {_format_nodes(plan.survives)}, as replicated files do."
    if plan.survives == 1:
        yield "While a node restarts, they have no redundancy."
    yield from zone_tolerance_warnings(plan)


def zone_tolerance_warnings(plan: CodePlan) -> Iterator[str]:
    """Yield a warning if the scheme tolerates fewer zone failures than replication."""
    coded_zones, replicated_zones = plan.zones_survived()
    if coded_zones < replicated_zones:
        zones = format_count(coded_zones, "whole zone")
        yield (
            f"Erasure-coded files survive the loss of only {zones}, instead of {replicated_zones}."
        )


def describe_risk(plan: CodePlan) -> str:
    """Explain why a scheme is less fault-tolerant than replication."""
    setting = plan.setting
    copies = plan.copies
    if setting.m >= copies - 1:
        return " ".join(zone_tolerance_warnings(plan))
    return (
        f"With {setting.code}, large files survive the loss of {format_count(setting.m, 'node')}. "
        f"With {copies} replicas, they survive the loss of {copies - 1}."
    )


def format_down_members(members: Collection[str]) -> str:
    """Format a list of down members, naming the whole host if its primary process is down."""
    labels = {
        host_of(name) if host_of(name) in members else format_member(name) for name in members
    }
    return format_names(labels)


def _format_nodes(count: int) -> str:
    return f"any {count} nodes" if count > 1 else "any one node" if count else "no node"


def describe_file_storage(
    plan: CodePlan, spare: int, fragment_ks: Collection[int], *, is_coded: bool
) -> str:
    """Describe how a large file is stored. `fragment_ks` has the k of each reachable fragment."""
    if not is_coded:
        if plan.k == 1:
            return ""
        if fragment_ks:
            return f"It is being erasure-coded as {plan.in_use}, and keeps its replicas until then."
        return f"It is replicated, and will be erasure-coded as {plan.in_use}."
    if any(k != plan.k for k in fragment_ks):
        summary = f"Its fragments are changing to {plan.in_use if plan.k > 1 else 'replicas'}."
    elif plan.k == 1:
        summary = "It was erasure-coded, and is replicated again."
    else:
        summary = f"It is erasure-coded as {plan.in_use}, so any {plan.k} fragments can restore it."
    if spare < 0:
        return f"{summary} Too few are reachable, so it cannot be read now."
    if spare == 0:
        return f"{summary} No redundancy is left: one more disk failure would lose it."
    return f"{summary} It can lose {format_count(spare, 'node')} now."
