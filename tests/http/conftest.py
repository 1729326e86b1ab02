"""The HTTP server is tested with the REST API behind it."""

from tests.rest.conftest import client, coordinator

__all__ = ["client", "coordinator"]
