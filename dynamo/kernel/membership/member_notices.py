"""Turns gossip's membership changes into cluster events and log lines."""

import attrs

from dynamo.kernel.events import DEDUPLICATION_S, Notice, Notify
from dynamo.kernel.gossip.swim.effects import MemberChanged, OperatorNotice
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import format_process, host_of, is_first
from dynamo.log import make_logger
from dynamo.text.phrases import format_seconds

STALLED_S = 1.0
"""Minimum process stall that is logged as a warning. Shorter ones are normal."""

log = make_logger()


class HostEventReporter:
    """Emits an event when a host goes down or comes back.

    A host is down when all its processes are. `dynamo.ops.problems.rules.host_rules` reports the
    failure of a single process.
    """

    def __init__(self, report_event: Notify, me: str = "") -> None:
        self._report_event = report_event
        self._running: dict[str, set[str]] = {host_of(me): {me}}
        """The processes of each host that are up."""

        self.down_since: dict[str, float] = {}
        """When each host that is down went down."""

        self._replaced: dict[str, tuple[float, set[str]]] = {}
        """Per host, when a disk replacement was last reported, and by which processes."""

        self.died_at: dict[str, float] = {}
        """When each member that is currently dead was declared dead."""

    def report_change(self, change: MemberChanged, now: float) -> bool:
        """Emit the event for a membership change at monotonic time `now`. Return False if none."""
        notice = self._make_notice(change, now)
        if notice is not None:
            self._report_event(notice)
        return notice is not None

    def _make_notice(self, change: MemberChanged, now: float) -> Notice | None:
        member = change.member
        old_record = change.before
        cause = change.cause
        host = host_of(member.name)
        live_processes = self._running.setdefault(host, set())
        if member.is_running:
            is_only_process = not live_processes - {member.name}
            down_since = self.down_since.pop(host, None)
            live_processes.add(member.name)
            self.died_at.pop(member.name, None)
            if change.event == "replaced" and self._claim_replacement_notice(member.name, now):
                message = f"{host} runs with a new disk. It copies its data from the other nodes."
                return Notice("replaced", host, message, cause)
            if change.event == "returned" and is_only_process:
                downtime = (
                    "" if down_since is None else f" after {format_seconds(now - down_since)}"
                )
                return Notice("returned", host, f"{host} is back{downtime}.", cause)
            return None
        live_processes.discard(member.name)
        if not live_processes:
            self.down_since.setdefault(host, now)
        # `dynamo.ops.events.ring_notices` reports members that leave the ring.
        if old_record is None or not old_record.is_running or member.has_left:
            return None
        if member.liveness is Liveness.LEFT:
            return (
                None if live_processes else Notice("stopped", host, f"{host} was stopped.", cause)
            )
        self.died_at[member.name] = now
        message = f"{host} is down: it does not respond."
        return None if live_processes else Notice("died", host, message, cause)

    def _claim_replacement_notice(self, name: str, now: float) -> bool:
        """Return False if another process of the host has just reported the same disk
        replacement."""
        reported_at, names = self._replaced.get(host_of(name), (now, {name}))
        if name in names or now - reported_at > DEDUPLICATION_S:
            self._replaced[host_of(name)] = now, {name}
            return True
        names.add(name)
        return False


_NOTICE_TEXTS = {
    "udp_blocked": "{name} answers over TCP but not over UDP.",
    "name_contended": "Another live node at {detail} is named {name!r} too. This node waits until "
    "that one stops. Give each node its own node.name.",
    "other_cluster": "{name} belongs to cluster {detail!r}. Remove it from cluster.seeds.",
    "other_lineage": "{name} at {detail} belongs to another cluster with the same name and secret. "
    "The two clusters stay apart.",
    "refuted": "Other members reported this node as {name} ({detail}). It has told them that "
    "it is up.",
    "stalled": "This process did not run for {detail} s. Its host may be overloaded.",
}
"""The log line for each code of an `OperatorNotice`."""


_EVENT_TEXTS = {
    "joined": "is a member of this cluster",
    "changed": "has updated its gossip metadata",
    "suspected": "is suspected to be down",
    "cleared": "is no longer suspected",
    "failed": "is down",
    "reaped": "was dropped from the member list",
}
"""The log text for each membership event."""


@attrs.frozen
class MemberEvent:
    """A change of a member, as shown in the log and in `/v1/cluster`."""

    at: float
    """Wall-clock time in seconds since 1970."""
    member: str
    event: str
    cause: str

    def write_to_log(self, me: str, *, is_one_of_several: bool) -> None:
        """Write the event to the log of the member `me`."""
        # Suspicions are usually brief, and a confirmed failure gets its own line.
        is_transient = self.event in ("changed", "suspected", "cleared")
        # A host's processes share one log, so report each host once.
        is_process_event = is_one_of_several and self.event in ("failed", "returned")
        is_reported = is_first(me) and (is_first(self.member) or is_process_event)
        name = format_process(self.member) if is_process_event else self.member
        emit = log.info if is_reported and not is_transient else log.debug
        description = _EVENT_TEXTS.get(self.event, self.event)
        emit("{name} {words} ({cause})", name=name, words=description, cause=self.cause)


def log_notice(notice: OperatorNotice) -> None:
    # A few lost datagrams are no fault. If UDP stays blocked, that is a problem of its own.
    is_harmless = notice.code == "udp_blocked" or (
        notice.code == "stalled" and float(notice.detail) < STALLED_S
    )
    emit = log.debug if is_harmless else log.warn
    emit(_NOTICE_TEXTS[notice.code], name=notice.name, detail=notice.detail)
