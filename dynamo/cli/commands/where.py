"""The subcommand `dynamo where`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from dynamo.client.failure import BAD, NOT_THERE, TRY_LATER, Failure
from dynamo.client.node_client import quoted
from dynamo.client.paths import STORED_PATH, read_file_path
from dynamo.client.session import Session, with_cluster
from dynamo.client.terminal import print_table
from dynamo.features.erasure_coding.cli_output import print_fragments
from dynamo.text.phrases import format_count, moment, names, size

Json = Mapping[str, Any]


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/KEY")
@with_cluster
def command(session: Session, file: str) -> None:
    """Show which nodes hold the replicas or fragments of a file."""
    place = read_file_path(file)
    client = session.client()
    answer = client.ask("GET", f"/v1/ring/{quoted(place.bucket)}/{quoted(place.key)}")
    found = answer.json()
    replicas = found["replicas"]
    if session.as_json:
        session.print_answer(answer)
    if not any(replica["versions"] for replica in replicas):
        deleted = any(replica["context"] for replica in replicas)
        silent = [replica["name"] for replica in replicas if replica.get("error")]
        if silent and not deleted:
            raise Failure(
                f"No reachable node has {place}. It may be on {names(silent)}, which "
                f"{'does' if len(silent) == 1 else 'do'} not respond.",
                TRY_LATER,
            )
        raise Failure(f"{place} was deleted." if deleted else f"There is no {place}.", NOT_THERE)
    if not session.as_json:
        _print_placement(session, place.bucket, place.key, found)
    if found.get("state") == "lost":
        raise Failure(
            f"{place} is lost: too few intact replicas or fragments are left. Run `dynamo doctor` "
            "for recovery steps.",
            BAD,
        )


def _print_placement(session: Session, bucket: str, key: str, found: Json) -> None:
    path = f"/v1/buckets/{quoted(bucket)}/fragments/{quoted(key)}"
    # 404: an older release without the route. 503: no owner is reachable.
    coded = session.client().ask("GET", path, accept=(404, 503))
    large = coded.json()["versions"] if coded.status == 200 else []
    _print_copies(found, large, session.timing.wall())
    print_fragments(large)
    if found.get("state") in ("degraded", "unavailable"):
        click.echo(f"The file is {found['state']}.")


def _print_copies(found: Json, large: Sequence[Json], now: float) -> None:
    """Print the replica table. `large` lists the siblings eligible for erasure coding."""
    owners = found["preference"]
    replicas = found["replicas"]
    is_coded = any(version["coded"] for version in large)
    with_copy = {name.partition("/")[0] for version in large for name in version["copies"]}
    by_name = {replica["name"]: replica for replica in replicas}
    newest = max(_newest(replica) for replica in replicas if replica["versions"])
    rows = []
    for number, name in enumerate([*owners, *(set(by_name) - set(owners))], 1):
        replica = by_name.get(name, {"liveness": "dead", "versions": [], "hint_for": []})
        state, about = _describe(replica, newest, now)
        if state == "has it" and is_coded and name not in with_copy:
            state = "metadata only"
        elif name in found.get("damaged", ()):
            state = "damaged"
        kept = [other["name"] for other in replicas if name in other["hint_for"]]
        if kept:
            about = f"{names(kept)} {'keeps' if len(kept) == 1 else 'keep'} a hint for it"
        rows.append((str(number) if name in owners else "+", name, state, about))
    print_table(("REPLICA", "NODE", "STATE", "FILE"), rows)


def _describe(replica: Json, newest: str, now: float) -> tuple[str, str]:
    """Return the STATE and FILE columns for a replica."""
    versions: Sequence[Json] = replica["versions"]
    if not versions:
        if replica["liveness"] in ("dead", "left"):
            return "down", ""
        why = replica.get("error")
        return ("unknown", why) if why else ("missing", "")
    written = moment(versions[0]["modified"], now, with_seconds=True)
    about = f"{size(versions[0]['size'])}  {written}"
    if len(versions) > 1:
        return f"has {format_count(len(versions), 'sibling')}", about
    return "has it" if versions[0]["modified"] >= newest else "stale", about


def _newest(replica: Json) -> str:
    return max(str(version["modified"]) for version in replica["versions"])
