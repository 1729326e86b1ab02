"""Formats the response of `GET /v1/room` as the capacity summary of `dynamo status`."""

from collections.abc import Iterator

from dynamo.api.cluster import BucketSizeJson, RoomJson
from dynamo.text.phrases import format_count, render_names, render_size

BUCKETS_MAX = 3
DAY_S = 86400
FORECAST_HORIZON_S = 5 * 365 * DAY_S
"""Forecasts beyond this horizon are not shown as a time."""


def capacity_lines(capacity: RoomJson) -> Iterator[str]:
    """Yield lines on used and free space, the largest buckets, and growth."""
    if capacity.used is None or capacity.fits is None:
        return
    disks = capacity.disks
    assert disks is not None
    copies = capacity.copies
    suffix = f" with {copies} replicas each" if copies > 1 else ""
    for code, free_bytes in capacity.fits_coded.items():
        suffix += f", or {render_size(free_bytes)} of large files with {code} erasure coding"
    yield (
        f"Files take {_render_total(capacity.used, capacity)}. "
        f"Remaining capacity: {render_size(capacity.fits)}{suffix}. "
        f"The disks have {render_size(disks.free)} free of {render_size(disks.size)}."
    )
    if capacity.not_counted:
        node_names = render_names(capacity.not_counted)
        yield f"This excludes {node_names}, whose capacity is currently unknown."
    largest_buckets = [bucket for bucket in capacity.buckets[:BUCKETS_MAX] if bucket.bytes]
    if largest_buckets:
        parts = [
            f"{bucket.name} {_render_total(bucket.bytes, bucket)}" for bucket in largest_buckets
        ]
        if other_count := capacity.bucket_count - len(largest_buckets):
            other_bytes = capacity.used - sum(bucket.bytes for bucket in largest_buckets)
            parts.append(
                f"{format_count(other_count, 'other')} {_render_total(other_bytes, capacity)}"
            )
        yield f"Buckets: {', '.join(parts)}."
    if not capacity.exact:
        yield "Sizes with ~ are estimates, because a node has not responded, or is catching up."
    yield " ".join(_describe_growth(capacity))


def _render_total(size: int, source: RoomJson | BucketSizeJson) -> str:
    """Format a size, with "~" if `source` is an estimate."""
    return render_size(size) if source.exact else f"~{render_size(size)}"


def _describe_growth(capacity: RoomJson) -> Iterator[str]:
    growth = capacity.growth
    full_in_s = capacity.full_in_seconds
    if growth is None:
        yield "The growth rate is available after the first hour."
    else:
        amount = _render_total(abs(growth.bytes), capacity)
        change = f"{'grew' if growth.bytes > 0 else 'shrank'} by {amount}"
        period = _format_period(growth.days * DAY_S)
        yield f"Usage {change if growth.bytes else 'did not grow'} in {period}."
    if full_in_s is not None and full_in_s < FORECAST_HORIZON_S:
        yield (
            f"At this rate the disk of {capacity.full_first} will be full in "
            f"{_format_period(full_in_s)}."
        )
    elif full_in_s is not None:
        yield "At this rate the capacity lasts for more than five years."


def _format_period(seconds: float) -> str:
    for min_days, unit_days, unit in ((730, 365, "year"), (90, 30.4, "month"), (2, 1, "day")):
        if seconds >= min_days * DAY_S:
            return format_count(round(seconds / DAY_S / unit_days), unit)
    return format_count(max(round(seconds / 3600), 1), "hour")
