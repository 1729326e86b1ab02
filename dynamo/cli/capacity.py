"""Sentences about the room of a cluster, from the answer of `GET /v1/room`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dynamo.text.phrases import names, size, spoken_count

BUCKETS_MAX = 3
DAY_S = 86400
FAR_S = 5 * 365 * DAY_S
"""No forecast is worth anything beyond this time."""


def room_sentences(room: Mapping[str, Any]) -> Iterator[str]:
    """Yield lines on what is used and free, on the largest buckets, and on the growth."""
    if room["used"] is None or room["fits"] is None:
        return
    disks, copies = room["disks"], room["copies"]
    each = f" with {copies} copies each" if copies > 1 else ""
    for code, fits in room.get("fits_coded", {}).items():
        each += f", or {size(fits)} of large files coded as {code}"
    yield (
        f"Files take {size(room['used'])}, and {size(room['fits'])} more fit{each}. "
        f"The disks have {size(disks['free'])} free of {size(disks['size'])}."
    )
    if room["not_counted"]:
        yield f"That is without {names(room['not_counted'])}, whose room is not known now."
    largest = [bucket for bucket in room["buckets"][:BUCKETS_MAX] if bucket["bytes"]]
    if largest:
        parts = [f"{bucket['name']} {size(bucket['bytes'])}" for bucket in largest]
        if more := room["bucket_count"] - len(largest):
            rest = room["used"] - sum(bucket["bytes"] for bucket in largest)
            parts.append(f"{spoken_count(more, 'other')} {size(rest)}")
        yield f"Buckets: {', '.join(parts)}."
    yield " ".join(_outlook(room))


def _outlook(room: Mapping[str, Any]) -> Iterator[str]:
    growth, full_in_s = room["growth"], room["full_in_seconds"]
    if growth is None:
        yield "The growth is known after the first hour."
    else:
        change = f"{'grew' if growth['bytes'] > 0 else 'shrank'} by {size(abs(growth['bytes']))}"
        time = _long_time(growth["days"] * DAY_S)
        yield f"Files {change if growth['bytes'] else 'did not grow'} in {time}."
    if full_in_s is not None and full_in_s < FAR_S:
        yield f"At this pace the disk of {room['full_first']} is full in {_long_time(full_in_s)}."
    elif full_in_s is not None:
        yield "At this pace the room lasts for more than five years."


def _long_time(seconds: float) -> str:
    for least_days, days, unit in ((730, 365, "year"), (90, 30.4, "month"), (2, 1, "day")):
        if seconds >= least_days * DAY_S:
            return spoken_count(round(seconds / DAY_S / days), unit)
    return spoken_count(max(round(seconds / 3600), 1), "hour")
