"""The subcommand `dynamo where`."""

from collections.abc import Sequence

import click

from dynamo import api
from dynamo.api.cluster import HeldVersionJson, PlacementJson, ReplicaJson
from dynamo.api.erasure_coding import CodedVersion
from dynamo.cli.erasure_coding import print_fragments
from dynamo.cli.support.path_arguments import STORED_PATH, parse_file_path
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_table
from dynamo.client.failure import EXIT_CRITICAL, EXIT_NOT_FOUND, EXIT_TEMPFAIL, Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import (
    format_count,
    render_local_time,
    render_names,
    render_size,
    render_with_verb,
)


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/KEY")
@with_cluster
def command(session: Session, file: str) -> None:
    """Show which nodes hold the replicas or fragments of a file."""
    path = parse_file_path(file)
    client = session.client()
    response = client.call(api.cluster.locate_file(path.bucket, path.key))
    placement = response.value
    replicas = placement.replicas
    if session.as_json:
        session.print_response(response)
    if not any(replica.versions for replica in replicas):
        is_deleted = any(replica.context for replica in replicas)
        unreachable_nodes = [replica.name for replica in replicas if replica.error]
        if unreachable_nodes and not is_deleted:
            raise Failure(
                t"No reachable node has {path}. It may be on "
                t"{render_names(unreachable_nodes)}, which "
                t"{'does' if len(unreachable_nodes) == 1 else 'do'} not respond.",
                EXIT_TEMPFAIL,
            )
        raise Failure(
            f"{path} was deleted." if is_deleted else f"There is no {path}.", EXIT_NOT_FOUND
        )
    if not session.as_json:
        _print_placement(session, path, placement)
    if placement.state == "lost":
        raise Failure(
            t"{path} is lost: too few intact replicas or fragments are left. Run `dynamo doctor` "
            t"for recovery steps.",
            EXIT_CRITICAL,
        )


def _print_placement(session: Session, path: StoredPath, placement: PlacementJson) -> None:
    # The status is 503 if no owner is reachable.
    fragments = session.client().fetch_or_none(
        api.erasure_coding.list_fragments(*path, {}), accept=(503,)
    )
    large_versions = fragments.versions if fragments else []
    _print_replica_table(placement, large_versions, session.timing.wall())
    print_fragments(large_versions)
    if placement.state in ("degraded", "unavailable"):
        click.echo(f"The file is {placement.state}.")


def _print_replica_table(
    placement: PlacementJson, large_versions: Sequence[CodedVersion], now: float
) -> None:
    """Print the replica table. `large_versions` are those eligible for erasure coding."""
    owners = placement.preference
    replicas = placement.replicas
    is_coded = any(version.coded for version in large_versions)
    copy_holders = {name.partition("/")[0] for version in large_versions for name in version.copies}
    # After erasure coding is switched off, each replica is a fragment with k = 1.
    copy_holders.update(
        fragment.node
        for version in large_versions
        for fragment in version.fragments
        if fragment.k == 1 and fragment.state in ("there", "moving", "damaged")
    )
    replicas_by_name = {replica.name: replica for replica in replicas}
    newest_at = max(version.modified for replica in replicas for version in replica.versions)
    rows = []
    for position, name in enumerate([*owners, *(set(replicas_by_name) - set(owners))], 1):
        replica = replicas_by_name.get(name) or ReplicaJson(name=name, liveness="dead")
        state, details = _describe_replica(replica, newest_at, now)
        if state == "has it" and is_coded and name not in copy_holders:
            state = "metadata only"
        elif name in placement.damaged:
            state = "damaged"
        hint_holders = [holder.name for holder in replicas if name in holder.hint_for]
        if hint_holders:
            details = f"{render_with_verb(hint_holders, 'keeps', 'keep')} a hint for it"
        rows.append((str(position) if name in owners else "+", name, state, details))
    print_table(("REPLICA", "NODE", "STATE", "FILE"), rows)


def _describe_replica(replica: ReplicaJson, newest_at: str, now: float) -> tuple[str, str]:
    """Return the STATE and FILE columns for a replica."""
    versions: Sequence[HeldVersionJson] = replica.versions
    if not versions:
        if replica.liveness in ("dead", "left"):
            return "down", ""
        error = replica.error
        return ("unknown", error) if error else ("missing", "")
    modified_at = render_local_time(versions[0].modified, now, with_seconds=True)
    details = f"{render_size(versions[0].size)}  {modified_at}"
    if len(versions) > 1:
        return f"has {format_count(len(versions), 'sibling')}", details
    return "has it" if versions[0].modified >= newest_at else "stale", details
