"""Generated sample files for the demo. Each version differs, so that overwrites are visible."""

import math
from collections.abc import Iterable

BUCKET = "demo"

GALAXY = "galaxy.svg"
"""Key of the only file that the demo damages on the disks of nodes."""

FILES = 80
"""The number of files that the demo's traffic keeps overwriting."""

_SHAPES = ((2, 1), (3, 1), (5, 2), (4, 3), (7, 3), (5, 4), (8, 3), (6, 5), (7, 4), (9, 5))
"""Pairs (n, d) for which the curve r = cos(n/d * angle) is a pretty flower."""

_POINTS = 240


def make_sample(number: int, version: int) -> tuple[str, bytes]:
    """Return the key and the content of file `number`, from 0 to `FILES` - 1, in a version."""
    if number % 2:
        return f"notes/{number // 2:02}.txt", _make_note(number // 2, version)
    return f"pictures/{number // 2:02}.svg", _draw_flower_svg(number // 2, version)


def _make_note(number: int, version: int) -> bytes:
    return (
        f"This is note {number}, written for the {version}. time.\n\n"
        "The demo writes it through one node and reads it back through another, again and again.\n"
        "Three nodes have a copy of it. Kill one of them and load this note again.\n"
    ).encode()


def _draw_flower_svg(number: int, version: int) -> bytes:
    n, d = _SHAPES[number % len(_SHAPES)]
    colour = (number * 47 + version * 15) % 360
    turns = d if n * d % 2 else 2 * d
    points = []
    for step in range(_POINTS + 1):
        angle = math.tau * turns / 2 * step / _POINTS
        radius = 90 * math.cos(n / d * angle)
        points.append(f"{radius * math.cos(angle):.1f},{radius * math.sin(angle):.1f}")
    polygon = (
        f'<polygon points="{" ".join(points)}" fill="hsl({colour} 80% 60% / .25)" '
        f'fill-rule="evenodd" stroke="hsl({colour} 70% 45%)" stroke-width="2"/>'
    )
    return _make_svg(f"Flower {number}, version {version}", "-100 -100 200 200", (polygon,))


def object_path(key: str) -> str:
    """Return the path of the demo's file `key` in URLs."""
    return f"/v1/buckets/{BUCKET}/objects/{key}"


def draw_large_sample_svg() -> bytes:
    """Return a fixed SVG image of over 64 KiB, so that nodes store it as a chunk file."""
    stars = ['<rect x="-500" y="-500" width="1000" height="1000" fill="#0b1026"/>']
    for star in range(1800):
        # The golden angle spreads the stars evenly, and the second term bends them into two arms.
        distance = 11 * math.sqrt(star)
        angle = star * 2.39996 * 0.06 + (star % 2) * math.pi + distance / 90
        x = distance * math.cos(angle)
        y = distance * math.sin(angle) * 0.6
        size = 0.8 + 2.2 * (star * 7919 % 100 / 100) ** 3
        colour = f"hsl({200 + star * 31 % 160} 90% {70 + star * 17 % 25}%)"
        stars.append(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="{size:.1f}" fill="{colour}"/>')
    return _make_svg("A galaxy", "-500 -500 1000 1000", stars)


def _make_svg(title: str, view_box: str, shapes: Iterable[str]) -> bytes:
    elements = "\n".join((f"<title>{title}</title>", *shapes))
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{view_box}">\n{elements}\n</svg>\n'
    return svg.encode()
