"""The subcommand `dynamo watch`."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.node_client import NodeClient, read_all
from dynamo.client.session import Session, with_cluster
from dynamo.text.phrases import moment, printable

if TYPE_CHECKING:
    from dynamo.client.transport import StreamedResponse

PAST = 10
SILENCE_S = 40.0
"""The stream's idle timeout. A node sends a heartbeat every 15 seconds."""

KNOWN_MAX = 1000


@click.command()
@with_cluster
def command(session: Session) -> None:
    """Print cluster events until you press Ctrl-C.

    The output starts with the most recent events. With --json, each event is one line of JSON.
    """
    client = session.client(SILENCE_S)
    known = deque[bytes](maxlen=KNOWN_MAX)
    past = PAST
    while True:
        stream = client.exchange("GET", "/v1/events", {}, lambda response: response)
        if stream.status != 200:
            raise _failure(client, stream)
        # A new stream has no history, so fetch earlier or missed events separately.
        _catch_up(session, past, known)
        past = KNOWN_MAX
        with suppress(OSError):
            for kind, event in _events(stream):
                if kind == b"happened":
                    _print(session, event, known)
                elif (
                    kind == b"reset"
                ):  # The node dropped events, for example after a member was removed.
                    _catch_up(session, past, known)
        stream.close()
        client.fail_over(stream.node)
        session.timing.sleep(0.5)


def _catch_up(session: Session, past: int, known: deque[bytes]) -> None:
    answer = session.client().ask("GET", "/v1/events", {"past": past})
    # After a failover, the same events may have slightly different timestamps.
    latest = max((json.loads(event)["at"] for event in known), default="")
    for event in reversed(answer.json()["events"]):
        if event["at"] > latest:
            text = json.dumps(event, ensure_ascii=False, separators=(",", ":"))
            _print(session, text.encode(), known)


def _events(stream: StreamedResponse) -> Iterator[tuple[bytes, bytes]]:
    """Yield the kind and the data of each event in a stream of server-sent events."""
    kind = b""
    for line in stream.lines():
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


def _failure(client: NodeClient, stream: StreamedResponse) -> Failure:
    answer = read_all(stream)
    if answer.status == 404:
        return Failure("This node runs an older release, which has no events.", NOT_THERE)
    return client.failure(answer)
