"""Formats the response of `GET /v1/room` as the capacity summary of `dynamo status`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dynamo.text.phrases import format_count, names, size

BUCKETS_MAX = 3
DAY_S = 86400
FAR_S = 5 * 365 * DAY_S
"""Forecasts beyond this horizon are not shown as a time."""


def capacity_lines(room: Mapping[str, Any]) -> Iterator[str]:
    """Yield lines on used and free space, the largest buckets, and growth."""
    if room["used"] is None or room["fits"] is None:
        return
    disks = room["disks"]
    copies = room["copies"]
    each = f" with {copies} replicas each" if copies > 1 else ""
    for code, fits in room.get("fits_coded", {}).items():
        each += f", or {size(fits)} of large files with {code} erasure coding"
    yield (
        f"Files take {size(room['used'])}. Remaining capacity: {size(room['fits'])}{each}. The "
        f"disks have {size(disks['free'])} free of {size(disks['size'])}."
    )
    if room["not_counted"]:
        yield f"This excludes {names(room['not_counted'])}, whose capacity is currently unknown."
    largest = [bucket for bucket in room["buckets"][:BUCKETS_MAX] if bucket["bytes"]]
    if largest:
        parts = [f"{bucket['name']} {size(bucket['bytes'])}" for bucket in largest]
        if more := room["bucket_count"] - len(largest):
            rest = room["used"] - sum(bucket["bytes"] for bucket in largest)
            parts.append(f"{format_count(more, 'other')} {size(rest)}")
        yield f"Buckets: {', '.join(parts)}."
    yield " ".join(_outlook(room))


def _outlook(room: Mapping[str, Any]) -> Iterator[str]:
    growth = room["growth"]
    full_in_s = room["full_in_seconds"]
    if growth is None:
        yield "The growth rate is available after the first hour."
    else:
        change = f"{'grew' if growth['bytes'] > 0 else 'shrank'} by {size(abs(growth['bytes']))}"
        time = _long_time(growth["days"] * DAY_S)
        yield f"Usage {change if growth['bytes'] else 'did not grow'} in {time}."
    if full_in_s is not None and full_in_s < FAR_S:
        yield (
            f"At this rate the disk of {room['full_first']} will be full in "
            f"{_long_time(full_in_s)}."
        )
    elif full_in_s is not None:
        yield "At this rate the capacity lasts for more than five years."


def _long_time(seconds: float) -> str:
    for least_days, days, unit in ((730, 365, "year"), (90, 30.4, "month"), (2, 1, "day")):
        if seconds >= least_days * DAY_S:
            return format_count(round(seconds / DAY_S / days), unit)
    return format_count(max(round(seconds / 3600), 1), "hour")
