"""Error handlers shared by all APIs, tried in order after those of the route's own Klein app.

An error raised by one handler passes to the next. Formats are in `dynamo.http.errors`.
"""

from typing import NoReturn

from twisted.python.failure import Failure
from werkzeug import exceptions

from dynamo.http.errors import HttpResponse, MethodNotAllowed, NoSuchRoute, NotForS3, error_status
from dynamo.http.request import Request
from dynamo.http.retries import add_outcome_header
from dynamo.http.routes import ApiRoutes
from dynamo.log import make_logger

app = ApiRoutes()
log = make_logger()


@app.handle_errors(exceptions.MethodNotAllowed)
def handle_wrong_method(request: Request, failure: Failure) -> NoReturn:
    """Respond with 405 and the allowed methods."""
    assert isinstance(failure.value, exceptions.MethodNotAllowed)
    allowed = tuple(sorted(failure.value.valid_methods or ()))
    raise MethodNotAllowed(request.method.decode("ascii"), allowed)


@app.handle_errors(exceptions.HTTPException)
def handle_unknown_route(request: Request, failure: Failure) -> NoReturn:
    """Respond with 404, with advice for S3 clients that use the wrong port."""
    if request.is_signed_for_s3:
        raise NotForS3
    raise NoSuchRoute("No endpoint exists at this path.")


@app.handle_errors
def render_error(request: Request, failure: Failure) -> HttpResponse:
    """Convert an error to a response in the format of the request's API."""
    log_if_unexpected(request, failure)
    assert failure.value is not None
    add_outcome_header(request, failure.value)
    describe_error = request.site.describe_error
    if request.access.kind not in ("everybody", "nobody"):
        describe_error = request.site.describe_authenticated_error or describe_error
    response: HttpResponse = describe_error(failure.value, request.path)
    return response


def log_if_unexpected(request: Request, failure: Failure) -> None:
    """Log the traceback of an exception that has no HTTP status, since it indicates a bug."""
    assert failure.value is not None
    if error_status(failure.value) is None:
        log.failure(
            "Unexpected error in a request for {path!r}. The client got status 500.",
            failure=failure,
            path=request.path,
        )
