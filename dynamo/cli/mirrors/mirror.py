"""The verbs `dynamo mirror add`, `ls`, `rm`, `verify` and `wait`."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Any

import click

from dynamo.cli.failure import NOT_THERE, Failure
from dynamo.cli.mirrors.remote import KEY_VARIABLE, rate, read_remote, with_remote
from dynamo.cli.node_client import NodeClient, quoted
from dynamo.cli.places import STORED_PATH, read_path
from dynamo.cli.quantities import SECONDS
from dynamo.cli.reports.deliveries import print_deliveries
from dynamo.cli.session import Session, confirm, with_cluster, with_yes
from dynamo.cli.terminal import Bar, print_table
from dynamo.cli.verb_names import GroupWithOtherNames
from dynamo.cli.words import names, plural, printable, span

Json = Mapping[str, Any]

ADD_S = 300.0
"""Seconds for which a node may try the other store."""

PAGE_S = 86400.0
"""Seconds for which a node may verify one page. A repair may send large files."""

POLL_S = 0.5
QUIET_S = 2.0
"""Seconds for which nothing must have waited. The latest writes need a moment to reach the feed."""

_DIFFERENCES = {
    "missing": "has no copy",
    "different": "has another copy",
    "extra": "exists only there",
    "newer": "is newer there",
    "failed": "fails",
}


@click.group(cls=GroupWithOtherNames)
def command() -> None:
    """Copy buckets to other S3 stores, continuously."""


@command.command("add")
@click.argument("place", type=STORED_PATH, metavar="BUCKET[/PREFIX]")
@click.argument("target", metavar="URL|REMOTE[/BUCKET]")
@click.option("--no-deletes", is_flag=True, help="Keep the copies of files that are deleted here.")
@with_remote
@with_cluster
def add(session: Session, place: str, target: str, no_deletes: bool, **options: Any) -> None:
    """Copy all files of a bucket to another store, and from now on each change.

    URL is the address of its S3 API, such as https://backup.example.com:9001. It needs the admin
    token, and a key for that store in DYNAMO_REMOTE_KEY (ID.SECRET). A bucket's owner can give the
    name of a remote instead. The bucket there has the same name unless you add another one.

    Run it again to change the key, the limit or --no-deletes.
    """
    client, source = session.client(ADD_S), read_path(place)
    found = re.fullmatch(r"((\w+://)?[^/]+)(?:/([^/]*)/?)?", target)
    if found is None:
        raise click.UsageError("Give a store and at most a bucket. The copies keep their names.")
    remote, there = found[1], found[3] or source.bucket
    if found[2]:
        client.ask("GET", f"/v1/buckets/{quoted(source.bucket)}")
        wanted = {**read_remote(remote, **options), "prefix": source.key}
        remote = _add_remote(client, wanted, f"{source.bucket}/{there}")
    elif any(value is not None for value in options.values()):
        raise click.UsageError("--limit, --ca and --region go with a URL, or `dynamo remote add`.")
    body = {"remote": remote, "bucket": there, "prefix": source.key, "deletes": not no_deletes}
    answer = client.ask("POST", f"/v1/buckets/{quoted(source.bucket)}/mirrors", body=body)
    made = answer.json()
    text = f"{printable(place)} is now copied to {made['url']}."
    text += " Deletes are not copied." if no_deletes else " Deletes are copied too."
    if made["loses_versions"]:
        text += " That bucket keeps no versions, so it gets only the current ones."
    session.print_or_say(answer, f"{text} `dynamo mirror ls` shows how far it is.")


def _add_remote(client: NodeClient, remote: Json, only_for: str) -> str:
    """Store a remote for one mirror, if its store can be used. Return its name."""
    host = re.sub(r"[^A-Za-z0-9.]+", "-", remote["url"].rpartition("@")[2].split("://")[-1])
    digest = blake2b(f"{remote['url']} {only_for}".encode(), digest_size=3).hexdigest()
    name = f"{host[:50].strip('.-') or 'store'}-{digest}"
    try:
        client.ask("PUT", f"/v1/remotes/{name}", body={**remote, "only_for": only_for})
    except Failure as failure:
        if (
            failure.code == "remote_failed"
            and " 403 " in failure.message
            and not remote.get("key_id")
        ):
            advice = f"Put a key for that store into {KEY_VARIABLE}, as ID.SECRET."
            raise Failure(f"{failure.message} {advice}") from None
        raise
    return name


@command.command("ls")
@click.argument("bucket", default="")
@with_cluster
def listed(session: Session, bucket: str) -> None:
    """List the mirrors, and how far behind they are."""
    client = session.client()
    mirrors = _find_all(client, bucket)
    states = _read_states(client, mirrors)
    if session.as_json:
        told = [{**each, "delivery": states.get(_name(each))} for each in mirrors]
        click.echo(json.dumps({"mirrors": told}, ensure_ascii=False))
    elif not mirrors:
        click.echo("There are no mirrors. `dynamo mirror add BUCKET URL` makes one.", err=True)
    else:
        rows = [
            (
                *(each["id"], f"{each['bucket']}/{each['prefix']}"),
                (each["url"] or f"no remote {each['remote']}") + " (off)" * (not each["enabled"]),
                *("copied" if each["deletes"] else "not copied", rate(each["bytes_per_second"])),
            )
            for each in mirrors
        ]
        print_table(("ID", "FILES", "COPIED TO", "DELETES", "LIMIT"), rows)
        click.echo()
        print_deliveries(list(states.values()), session.timing.wall(), everything=True)


@command.command("rm")
@click.argument("bucket")
@click.argument("mirror_id", metavar="[ID]", default="")
@with_cluster
def remove(session: Session, bucket: str, mirror_id: str) -> None:
    """End a mirror. The copies stay. ID is needed if the bucket has several."""
    client = session.client()
    mirrors = _choose(client, bucket, mirror_id)
    if len(mirrors) > 1:
        ids = printable(names([each["id"] for each in mirrors]))
        raise click.UsageError(f"The bucket has several mirrors. Give the id of one: {ids}.")
    # It was there a moment ago. So if it is gone now, an earlier try has ended it.
    answer = client.ask("DELETE", _path(mirrors[0]), accept=(409,))
    session.print_or_say(answer, "The mirror has ended. The copies stay as they are.")


@command.command("verify")
@click.argument("bucket")
@click.argument("mirror_id", metavar="[ID]", default="")
@click.option("--repair", is_flag=True, help="Make the copies like their originals.")
@with_yes
@with_cluster
def verify(session: Session, bucket: str, mirror_id: str, repair: bool, yes: bool) -> None:
    """Compare a bucket with its mirrors, file by file, and list what differs.

    The exit status is 1 if anything still differs. A file that is just being copied may be listed.
    """
    client, counts = session.client(PAGE_S), Counter[str]()
    mirrors = _choose(client, bucket, mirror_id)
    for mirror in mirrors:
        if len(mirrors) > 1 and not session.as_json:
            click.echo(printable(f"Mirror {mirror['id']}, {mirror['url']}:"))
        if repair:
            harm = "overwrites or deletes" if mirror["deletes"] else "overwrites"
            confirm(f"A repair {harm} what others have stored in {mirror['url']}. Go on?", yes)
        with Bar(session.timing, hidden=session.as_json) as bar:
            for page in _verify_pages(client, mirror, repair):
                counts["files"] += page["files"]
                bar.show(f"{plural(counts['files'], 'file')} compared")
                for each in page["differences"]:
                    counts["mended" if each["mended"] else "left"] += 1
                    told = {"mirror": mirror["id"], **each}
                    click.echo(json.dumps(told) if session.as_json else _explain(each))
    text = f"Compared {plural(counts['files'], 'file')}."
    text += f" Mended {counts['mended']}." if counts["mended"] else ""
    if counts["left"]:
        advice = "" if repair else " --repair makes the copies like the files here."
        raise Failure(f"{text} Not equal: {counts['left']}.{advice}")
    click.echo(f"{text} All are equal.", err=True)


def _verify_pages(client: NodeClient, mirror: Json, repair: bool) -> Iterator[Json]:
    after = ""
    while after is not None:
        body = {"after": after, "repair": repair}
        page = client.ask("POST", f"{_path(mirror)}/verify", body=body).json()
        yield page
        after = page["next"]


def _explain(found: Json) -> str:
    text = f"{found['key']} {_DIFFERENCES[found['difference']]}"
    text += ": mended" if found["mended"] else f": {found['reason']}" if found["reason"] else ""
    return printable(text)


@command.command("wait")
@click.argument("bucket", default="")
@click.option(
    "--timeout", type=SECONDS, metavar="SECONDS", default=86400.0, help="Give up after this time."
)
@with_cluster
def wait(session: Session, bucket: str, timeout: float) -> None:
    """Wait until the mirrors of a bucket, or of all, have nothing left to copy."""
    timing, client = session.timing, session.client()
    began = busy_at = timing.now()
    with Bar(timing) as bar:
        while True:
            mirrors = [each for each in _choose(client, bucket, "") if each["enabled"]]
            states = _read_states(client, mirrors)
            reasons = [_waits_for(each, states.get(_name(each))) for each in mirrors]
            why, now = next(filter(None, reasons), ""), timing.now()
            busy_at = now if why else busy_at
            if now - busy_at >= QUIET_S:
                break
            if why and now - began >= timeout:
                raise Failure(f"Not all is copied after {span(now - began)}. {why}")
            bar.show(why)
            timing.sleep(POLL_S)
    click.echo("All is copied." if mirrors else "All mirrors are switched off.", err=True)


def _waits_for(mirror: Json, state: Json | None) -> str:
    """Return what a mirror has not done yet, or "". Raise `Failure` if waiting does not help."""
    name = f"The mirror of {mirror['bucket']} to {mirror['url']}"
    if state is None or state["state"] in ("unknown", "unserved"):
        return printable(f"{name} does not run.")
    if state["refused"] and state["waiting"] <= state["refused"] and not state["has_more"]:
        files = f"{plural(state['refused'], 'file')}: {names(state['refused_keys'])}"
        raise Failure(printable(f"{name} cannot copy {files}. {state['last_error']}"))
    if state["state"] == "failing":
        return printable(f"{name} fails: {state['last_error']}")
    more = "at least " * state["has_more"] + plural(state["waiting"], "file")
    return "" if state["state"] == "current" else printable(f"{name} has {more} to copy.")


def _find_all(client: NodeClient, bucket: str) -> list[Json]:
    """Return the mirrors of a bucket, or with "" of all."""
    if bucket:
        client.ask("GET", f"/v1/buckets/{quoted(bucket)}/deliveries")
    mirrors = client.ask("GET", "/v1/mirrors").json()["mirrors"]
    return [each for each in mirrors if bucket in ("", each["bucket"])]


def _choose(client: NodeClient, bucket: str, mirror_id: str) -> list[Json]:
    """Return the mirror with an id, or with "" all of a bucket. Raise `Failure` for none."""
    wanted = [m for m in _find_all(client, bucket) if mirror_id in ("", m["id"], m["remote"])]
    if not wanted:
        raise Failure("There is no such mirror. `dynamo mirror ls` lists all.", NOT_THERE)
    return wanted


def _read_states(client: NodeClient, mirrors: list[Json]) -> dict[tuple[str, str], Json]:
    """Return the state of each mirror that is switched on, by its `_name`."""
    return {
        (bucket, each["id"]): each
        for bucket in dict.fromkeys(mirror["bucket"] for mirror in mirrors)
        for each in client.ask("GET", f"/v1/buckets/{quoted(bucket)}/deliveries").json()[
            "deliveries"
        ]
        if each["kind"] == "copy"
    }


def _name(mirror: Json) -> tuple[str, str]:
    return mirror["bucket"], mirror["delivery"]


def _path(mirror: Json) -> str:
    return f"/v1/buckets/{quoted(mirror['bucket'])}/mirrors/{quoted(mirror['id'])}"
