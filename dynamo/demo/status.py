"""The demo's live status block: node states, traffic and key bindings."""

from collections.abc import Mapping, Sequence

import attrs
from rich.text import Text

from dynamo.demo.processes import KILLED, NodeProcess, State
from dynamo.text.phrases import format_count

WIDE_COLUMNS = 72
"""The minimum terminal width for showing node addresses."""

SLOW_SECONDS = 3.0
"""The startup time after which a node's reason for not being ready is shown."""

KEYS = (
    ("k", "kill a node"),
    ("f", "freeze"),
    ("b", "flip a byte"),
    ("a", "add"),
    ("s", "start"),
    ("l", "logs"),
    ("h", "help"),
    ("q", "quit"),
)

_STYLES: dict[State, str] = {
    "starting": "yellow",
    "running": "green",
    "frozen": "cyan",
    "killed": "red",
}


@attrs.frozen(kw_only=True)
class DemoStatus:
    """The data shown in the status block."""

    url: str
    """Address of the demo's page, "" while the nodes start."""

    nodes: Sequence[NodeProcess]
    remarks: Mapping[str, str]
    """A remark for each node that has one, by name."""

    outage_impact: str
    """The impact of the current outage, or ""."""

    per_second: float
    failed: int


def status_lines(status: DemoStatus, now: float, width: int) -> list[Text]:
    """Return the lines for a terminal of `width` characters. `now` is in the reactor's seconds."""
    lines = [Text()]
    if status.url:
        lines.append(Text.assemble("Open  ", (status.url, "bold")))
    for node in status.nodes:
        remark = status.remarks.get(node.name, "")
        if node.state == "running":
            remark = node.waits_for
        elif node.state == "starting" and now - node.since > SLOW_SECONDS:
            remark = node.waits_for or "It is not responding yet."
        lines += _node_lines(node, remark, now, width)
    if status.outage_impact:
        lines.append(Text(status.outage_impact, "red"))
    if not status.url:
        return lines
    failure_label = (f"{status.failed:,} failed", "red" if status.failed else "green")
    files = format_count(round(status.per_second), "file")
    lines.append(Text.assemble(f"{files} written and read each second, ", failure_label))
    return [*lines, *_key_binding_lines(width)]


def _node_lines(node: NodeProcess, remark: str, now: float, width: int) -> list[Text]:
    url_label = f"{node.url}  " if width >= WIDE_COLUMNS else ""
    state = str(node.state)
    if node.state == "killed" and node.exit_status != KILLED:
        state = "stopped"
    style = _STYLES[node.state]
    if node.pid is None:
        state = "is about to start"
        style = _STYLES["starting"]
    elif node.state in ("killed", "frozen"):
        state += f" {_format_age(now - node.since)}"
    lines = [Text.assemble(f"  {node.name}  {url_label}", (state, style))]
    if remark:
        lines.append(Text(f"      {remark}", "dim"))
    return lines


def _format_age(seconds: float) -> str:
    if seconds < 100:
        return f"{seconds:.0f} s ago"
    return f"{seconds / 60:.0f} min ago"


def _key_binding_lines(width: int) -> list[Text]:
    """Return the key bindings, wrapped to `width`."""
    lines = [Text()]
    for key, label in KEYS:
        if lines[-1] and len(lines[-1]) + len(label) + 4 > width:
            lines.append(Text())
        lines[-1].append("  " if lines[-1] else "")
        lines[-1].append(key, "bold")
        lines[-1].append(f" {label}")
    return lines
