"""Sends the warnings of a change in a header, for responses that have no field for them."""

from urllib.parse import quote

from dynamo.http.request import Request

WARNING_HEADER_BYTES_MAX = 1000
"""Proxies reject a response whose headers exceed a few kilobytes."""


def add_warning_header(request: Request) -> None:
    send_warnings(request, [warning.message for warning in request.warnings])


def send_warnings(request: Request, messages: list[str]) -> None:
    if not messages:
        return
    text = quote(" ".join(messages), safe=" ',/:`()*")
    if len(text) > WARNING_HEADER_BYTES_MAX:
        text = text[:WARNING_HEADER_BYTES_MAX].rpartition(" ")[0] + " ..."
    request.extra_headers += ((b"X-Dynamo-Warning", text.encode()),)
