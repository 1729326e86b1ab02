"""The subcommand `dynamo watch`."""

import json
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

import click

from dynamo import api
from dynamo.api.events import NoticeJson
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import say
from dynamo.client.calls import decode_reply
from dynamo.client.node_client import read_all
from dynamo.text.phrases import render_local_time
lazy from dynamo.client.transport import StreamedResponse

INITIAL_EVENTS = 10
IDLE_TIMEOUT_S = 40.0
"""The stream's idle timeout. A node sends a heartbeat every 15 seconds."""

HISTORY_MAX = 1000


@click.command()
@with_cluster
def command(session: Session) -> None:
    """Print cluster events until you press Ctrl-C.

    The output starts with the most recent events. With --json, each event is one line of JSON.
    """
    client = session.client(IDLE_TIMEOUT_S)
    printed_events = deque[bytes](maxlen=HISTORY_MAX)
    event_count = INITIAL_EVENTS
    while True:
        stream = client.exchange("GET", api.events.get_events.path, {}, lambda response: response)
        if stream.status != 200:
            raise client.make_failure(read_all(stream))
        # A new stream has no history, so fetch earlier or missed events separately.
        _print_missed_events(session, event_count, printed_events)
        event_count = HISTORY_MAX
        with suppress(OSError):
            for event_type, event in _parse_events(stream):
                if event_type == b"happened":
                    _print_event(session, event, printed_events)
                elif event_type == b"reset":
                    # The node dropped events, for example after a member was removed.
                    _print_missed_events(session, event_count, printed_events)
        stream.close()
        client.fail_over(stream.node)
        session.timing.sleep(0.5)


def _print_missed_events(session: Session, event_count: int, printed_events: deque[bytes]) -> None:
    response = session.client().call(api.events.get_events({"past": event_count}))
    # After a failover, the same events may have slightly different timestamps.
    latest_at = max((decode_reply(event, NoticeJson).at for event in printed_events), default="")
    for event, sent in reversed(
        [*zip(response.value.events, response.json()["events"], strict=True)]
    ):
        if event.at > latest_at:
            payload = json.dumps(sent, ensure_ascii=False, separators=(",", ":"))
            _print_event(session, payload.encode(), printed_events)


def _parse_events(stream: StreamedResponse) -> Iterator[tuple[bytes, bytes]]:
    """Yield the kind and the data of each event in a stream of server-sent events."""
    event_type = b""
    for line in stream.lines():
        name, _, value = line.rstrip(b"\r\n").partition(b": ")
        if name == b"event":
            event_type = value
        elif name == b"data":
            yield event_type, value


def _print_event(session: Session, event: bytes, printed_events: deque[bytes]) -> None:
    """Print an event, unless it was printed before."""
    if event in printed_events:
        return
    printed_events.append(event)
    if session.as_json:
        click.echo(event)
        return
    notice = decode_reply(event, NoticeJson)
    event_time = render_local_time(notice.at, session.timing.wall(), with_seconds=True)
    say(t"{event_time}  {notice.text}")
