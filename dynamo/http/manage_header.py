"""Keeps a request for a file from changing anything but files.

HTTP libraries resolve `../` in a URL, so a file's name can lead to any route, with any query and
body. It cannot add a header. Every change under `/v1` therefore needs `Dynamo-Manage: true`, unless
its `RouteDescription` says otherwise. File routes refuse the header, so that no program sets it for
all requests.
"""

from typing import Literal

from dynamo.errors import BadRequest
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.http.route_description import READ_ONLY, ParameterTypes, RouteDescription, documented
from dynamo.text.manage_header import MANAGE_HEADER

MANAGE_PARAMETER: ParameterTypes = {
    MANAGE_HEADER: documented(
        Literal["true"],
        "Confirms that this request is meant to change more than files. The admin token needs "
        "none.",
        extra_json_schema={"default": "true"},
    )
}

_FIELD = MANAGE_HEADER.lower().encode()


def needs_manage_header(method: bytes, route: str, description: RouteDescription) -> bool:
    return (
        method not in SAFE_METHODS
        and description.tag != "Files"
        and route.startswith("/v1/")
        and not (description.unmanaged or description.unaudited == READ_ONLY)
    )


def check_manage_header(request: Request) -> None:
    """Raise `BadRequest` if an authorized request lacks the header, or must not have it."""
    if request.description.tag == "Files":
        if _FIELD in request.head.fields:
            raise BadRequest(
                "bad_header",
                f"A request for files must not have the header {MANAGE_HEADER}. Send it only with "
                "the requests that need it, or a file's name could reach those routes.",
            )
    elif needs_manage_header(request.method, request.route, request.description):
        require_manage_header(request)


def require_manage_header(request: Request) -> None:
    """Raise `BadRequest` without the header. No program sends the admin token for a file."""
    if request.access.kind != "admin" and request.head.fields.get(_FIELD, b"").lower() != b"true":
        raise BadRequest(
            "manage_header_missing",
            f"Nothing was changed. This request needs the header `{MANAGE_HEADER}: true`, which "
            "the `dynamo` command and the Python client send since 2.0.0. If you meant a file, "
            "your HTTP library has resolved `..` in its name. Escape the name, with its slashes.",
        )
