"""The verb `dynamo watch`."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPException, HTTPResponse

import click

from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.node_client import NodeClient, read_all
from dynamo.client.session import Session, with_cluster
from dynamo.text.phrases import moment, printable

PAST = 10
SILENCE_S = 40.0
"""A node sends something every 15 seconds, so a stream that is silent for longer has ended."""

LINE_BYTES_MAX = 16 * 1024 * 1024
KNOWN_MAX = 1000


@click.command()
@with_cluster
def command(session: Session) -> None:
    """Print cluster events until you press Ctrl-C.

    The output starts with the most recent events. With --json, each event is one line of JSON.
    """
    client, known = session.client(SILENCE_S), deque[bytes](maxlen=KNOWN_MAX)
    past = PAST
    while True:
        stream = client.exchange("GET", "/v1/events", {}, lambda response: response)
        if stream.status != 200:
            raise _failure(client, stream)
        # A stream begins with the present. So ask what happened before, or since the last one.
        _catch_up(session, past, known)
        past = KNOWN_MAX
        with suppress(OSError, HTTPException):
            for kind, event in _events(stream):
                if kind == b"happened":
                    _print(session, event, known)
                elif kind == b"reset":  # The node has left out events, as when a member has gone.
                    _catch_up(session, past, known)
        client.give_up_node()
        session.timing.sleep(0.5)


def _catch_up(session: Session, past: int, known: deque[bytes]) -> None:
    answer = session.client().ask("GET", "/v1/events", {"past": past})
    # Another node may have seen the same things a moment earlier or later.
    latest = max((json.loads(event)["at"] for event in known), default="")
    for event in reversed(answer.json()["events"]):
        if event["at"] > latest:
            text = json.dumps(event, ensure_ascii=False, separators=(",", ":"))
            _print(session, text.encode(), known)


def _events(stream: HTTPResponse) -> Iterator[tuple[bytes, bytes]]:
    """Yield the kind and the data of each event in a stream of server-sent events."""
    kind = b""
    while line := stream.readline(LINE_BYTES_MAX):
        name, _, value = line.rstrip(b"\r\n").partition(b": ")
        if name == b"event":
            kind = value
        elif name == b"data":
            yield kind, value


def _print(session: Session, event: bytes, known: deque[bytes]) -> None:
    """Print an event, unless it was printed before."""
    if event in known:
        return
    known.append(event)
    if session.as_json:
        click.echo(event)
        return
    notice = json.loads(event)
    at = moment(notice["at"], session.timing.wall(), with_seconds=True)
    click.echo(f"{at}  {printable(notice['text'])}")


def _failure(client: NodeClient, stream: HTTPResponse) -> Failure:
    answer = read_all(stream)
    if answer.status == 404:
        return Failure("This node runs an older release, which has no events.", NOT_THERE)
    return client.failure(answer)
