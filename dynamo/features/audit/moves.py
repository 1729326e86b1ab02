"""Reads the new name of a moved file. It is in the path of the request, an entry's `target`."""

import re

MOVE = "POST /v1/buckets/<bucket>/move/<rest:key>"

_MOVE_PATH = re.compile(r"/v1/buckets/([^/]+)/move/(.*)", re.DOTALL)


def find_destination(action: str, target: str) -> str:
    """Return the `BUCKET/KEY` to which an entry moves a file, or "" if it is no move."""
    if action != MOVE:
        return ""
    path = _MOVE_PATH.fullmatch(target)
    return f"{path[1]}/{path[2]}" if path else target


def format_move_path(destination: str) -> str:
    """Return the path of a move. For the start of a name, return the start of the path."""
    return "/v1/buckets/" + destination.replace("/", "/move/", 1)
