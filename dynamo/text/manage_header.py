"""The header `Dynamo-Manage`, as clients send it. `dynamo.http.manage_header` checks it."""

import re

MANAGE_HEADER = "Dynamo-Manage"

_FILE_PATH = re.compile(r"/v1/buckets/[^/?]+/(objects|uploads|parts|copy|move|tags|zip)($|[/?])")


def manage_headers(method: str, target: str) -> dict[str, str]:
    """Return the header if a request may change more than files. No file's name can cause that."""
    is_change = method in ("PUT", "POST", "DELETE") and target.startswith("/v1/")
    return {MANAGE_HEADER: "true"} if is_change and not _FILE_PATH.match(target) else {}
