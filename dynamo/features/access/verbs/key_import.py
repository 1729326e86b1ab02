"""The verb `dynamo key import`."""

from __future__ import annotations

from collections.abc import Iterator
from zipfile import BadZipFile, ZipFile

import click

from dynamo.client.failure import WRONG_USE, Failure
from dynamo.client.node_client import NodeClient, quoted
from dynamo.client.session import Session, confirm, with_cluster, with_yes
from dynamo.client.terminal import print_table
from dynamo.features.access.verbs.minio_export import (
    ImportedKey,
    ImportedRight,
    list_keys,
    read_export,
)
from dynamo.text.phrases import printable, spoken_count


@click.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@with_yes
@with_cluster
def import_keys(session: Session, file: str, yes: bool) -> None:
    """Make the users and access keys of a MinIO here, with their secrets and rights.

    FILE is from `mc admin cluster iam export`. Make the buckets first. The command shows the rights
    and asks. It can be repeated, and takes nothing away.
    """
    try:
        with ZipFile(file) as archive:
            keys = list(list_keys(read_export(archive)))
    except (OSError, BadZipFile, KeyError, ValueError, TypeError, AttributeError):
        why = f"{printable(file)} is not a file of `mc admin cluster iam export`."
        raise Failure(why, WRONG_USE) from None
    if not keys:
        click.echo("The file has no user and no access key that is switched on.", err=True)
        return
    rows = [(key.id, ", ".join(map(_describe, key.rights)) or "none") for key in keys]
    print_table(("ID", "RIGHTS"), rows)
    count = spoken_count(len(keys), "key")
    confirm(f"Here, read includes listing, and write includes deleting. Make {count}?", yes)
    client = session.client()
    faults = [f"{key.id}: {fault}" for key in keys for fault in _import_key(client, key)]
    for fault in faults:
        click.echo(printable(fault), err=True)
    if faults:
        raise Failure("All else is imported. `dynamo key allow` or a bucket policy gives more.")
    click.echo(f"Imported {count}.", err=True)


def _import_key(client: NodeClient, key: ImportedKey) -> Iterator[str]:
    """Make a key with its rights. Yield a sentence for each thing that is missing then."""
    makes = any(each.right == "create" for each in key.rights)
    body = {"id": key.id, "secret": key.secret, "name": key.id, "expires": key.expires}
    made = client.ask("POST", "/v1/keys", body={**body, "create_buckets": makes}, accept=(400, 409))
    if made.status >= 400:
        yield made.json()["detail"]
        return
    yield from (f"It lacks {each}." for each in key.lacks)
    for right, bucket, prefix in key.rights:
        if right == "create":
            continue
        path = f"/v1/keys/{quoted(key.id)}/rights"
        if bucket is not None:
            path = f"/v1/buckets/{quoted(bucket)}/keys/{quoted(key.id)}"
        given = client.ask("PUT", path, body={"right": right, "prefix": prefix}, accept=(400, 404))
        if given.status >= 400:
            yield f"It lacks the right to {right}. {given.json()['detail']}"


def _describe(right: ImportedRight) -> str:
    place = f"{right.bucket or '*'}/{right.prefix}"
    return "make buckets" if right.right == "create" else f"{right.right} {place}"
