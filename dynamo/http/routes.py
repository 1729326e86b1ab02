"""The Klein subclass on which each API declares its routes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from klein import Klein
from twisted.python.failure import Failure
from werkzeug.routing import BaseConverter

Handler = TypeVar("Handler", bound=Callable[..., Any])


class Rest(BaseConverter):
    """The `<rest:name>` converter: matches the possibly empty remainder of the path."""

    regex = "(?s:.*)"
    weight = 300
    part_isolating = False


class ApiRoutes(Klein):
    """A Klein app whose routes may use `<rest:name>`, and whose handlers may return an `Answer`.

    Klein's list of error handlers is private, so this class keeps one for `dynamo.http.router`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.url_map.converters["rest"] = Rest
        self.error_handlers: list[tuple[tuple[type[Exception], ...], Any]] = []

    def __get__(self, instance: Any, owner: object) -> ApiRoutes:
        bound = super().__get__(instance, owner)
        assert isinstance(bound, ApiRoutes)
        bound.error_handlers = self.error_handlers
        return bound

    def handle_errors(self, first: Any, *more: type[Exception]) -> Any:  # type: ignore[override]
        """Register an error handler for all exceptions or for some kinds, as Klein does."""
        register = super().handle_errors(first, *more)
        if not isinstance(first, type):
            return register  # Klein has called this method again, with `Exception`.

        def register_here(handler: Any) -> Any:
            wrapped = register(handler)
            self.error_handlers.append(((first, *more), wrapped))
            return wrapped

        return register_here

    def bound_error_handlers(self) -> Iterator[Callable[[Any, Failure], Any]]:
        """Yield the error handlers in order. Each passes through failures that it does not
        handle."""
        for kinds, handler in self.error_handlers:
            yield partial(self._handle_error, kinds, handler)

    def _handle_error(
        self, kinds: tuple[type[Exception], ...], handler: Any, request: Any, failure: Failure
    ) -> Any:
        if not isinstance(failure.value, kinds):
            return failure
        return self.execute_error_handler(handler, request, failure)

    if TYPE_CHECKING:

        def route(self, url: str, **options: Any) -> Callable[[Handler], Handler]:  # type: ignore[override]
            """Widen Klein's type annotation so that handlers may return an `Answer`."""
