"""The Klein subclass on which each API declares its routes."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from klein import Klein
from twisted.python.failure import Failure
from werkzeug.routing import BaseConverter


class RestOfPathConverter(BaseConverter):
    """The `<rest:name>` converter: matches the possibly empty remainder of the path."""

    regex = "(?s:.*)"
    weight = 300
    part_isolating = False


class ApiRoutes(Klein):
    """A Klein app whose routes may use `<rest:name>` and may return an `HttpResponse`.

    Klein's list of error handlers is private, so this class keeps one for `dynamo.http.router`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.url_map.converters["rest"] = RestOfPathConverter
        self.error_handlers: list[tuple[tuple[type[Exception], ...], Any]] = []

    def __get__(self, instance: Any, owner: object) -> ApiRoutes:
        bound_app = super().__get__(instance, owner)
        assert isinstance(bound_app, ApiRoutes)
        bound_app.error_handlers = self.error_handlers
        return bound_app

    def handle_errors(self, handler_or_type: Any, *more_types: type[Exception]) -> Any:  # type: ignore[override]
        """Register an error handler for all exceptions or for some kinds, as Klein does."""
        register = super().handle_errors(handler_or_type, *more_types)
        if not isinstance(handler_or_type, type):
            return register  # Klein has called this method again, with `Exception`.

        def register_and_record(handler: Any) -> Any:
            wrapped = register(handler)
            self.error_handlers.append(((handler_or_type, *more_types), wrapped))
            return wrapped

        return register_and_record

    def bound_error_handlers(self) -> Iterator[Callable[[Any, Failure], Any]]:
        """Yield the error handlers in order. Each passes through failures that it does not
        handle."""
        for error_types, handler in self.error_handlers:
            yield partial(self._handle_error, error_types, handler)

    def _handle_error(
        self, error_types: tuple[type[Exception], ...], handler: Any, request: Any, failure: Failure
    ) -> Any:
        if not isinstance(failure.value, error_types):
            return failure
        return self.execute_error_handler(handler, request, failure)

    if TYPE_CHECKING:

        def route[Handler: Callable[..., Any]](  # type: ignore[override]
            self, url: str, **options: Any
        ) -> Callable[[Handler], Handler]:
            """Widen Klein's type annotation so that handlers may return an `HttpResponse`."""
