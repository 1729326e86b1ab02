"""Generates the OpenAPI 3.1 document at `/openapi.json` from the route definitions.

paths and methods       the URL maps of the Klein apps
names and descriptions  each handler's name and docstring
parameters and bodies   the types in `@describe`
error statuses          the exception classes
security requirements   `needs` in `@describe`
"""
