"""The table of disks in `dynamo disk list` and `dynamo status`."""

from collections.abc import Container, Iterable

from dynamo.api.cluster import DiskJson, MemberJson
from dynamo.cli.support.terminal import print_table, print_text
from dynamo.text.phrases import MISSING, render_number, render_size

COLUMNS = ("NODE", "DISK", "STATE", "SIZE", "FREE", "USED", "REPLICAS")

_STATE_LABELS = {"well": "healthy", "away": "down", "restoring": "recovering"}


def list_disks(members: Iterable[MemberJson]) -> list[tuple[str, DiskJson]]:
    """Return (node name, disk) pairs from the members in `GET /v1/cluster`."""
    return [(member.name, disk) for member in members for disk in (member.disks or ())]


def print_disks(disks: Iterable[tuple[str, DiskJson]], evicted: Container[str] = ()) -> None:
    if rows := [_format_row(node, disk, disk.name in evicted) for node, disk in disks]:
        print_table(COLUMNS, rows, right="SIZE FREE USED REPLICAS")


def print_metadata_disks(members: Iterable[MemberJson]) -> None:
    """Print the space of the disks that hold only databases."""
    spaces = [(m.name, m.disk) for m in members if m.disk and m.disk.metadata_size]
    rows = [
        (
            name,
            render_size(s.metadata_size),
            render_size(s.metadata_free),
            _format_used(s.metadata_size, s.metadata_free),
        )
        for name, s in spaces
    ]
    if rows:
        print_text("")
        print_table(("NODE", "METADATA", "FREE", "USED"), rows, right="METADATA FREE USED")


def _format_used(size: int, free_bytes: int | None) -> str:
    return MISSING if free_bytes is None else f"{100 - 100 * free_bytes / max(size, 1):.0f} %"


def _format_row(node: str, disk: DiskJson, is_evicted: bool) -> tuple[str, ...]:
    state = _STATE_LABELS.get(disk.state) or str(disk.state)
    state = "evicted" if is_evicted and state in ("joining", "down") else state
    free_bytes = disk.free
    if disk.fault:
        fault = disk.fault.partition(":")[0].partition(",")[0]
        state = f"{fault}, {state}" if disk.state == "leaving" or state == "evicted" else fault
    name = disk.folder or disk.name
    return (
        node,
        name,
        state,
        render_size(disk.size),
        render_size(free_bytes),
        _format_used(disk.size, free_bytes),
        render_number(disk.objects),
    )
