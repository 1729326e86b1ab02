"""Generates the OpenAPI 3.1 document at `/openapi.json` from the route definitions.

paths and methods       the URL maps of the Klein apps
names and descriptions  each declaration's name and docstring, in `dynamo.api`
parameters and bodies   its signature
error statuses          the exception classes
security requirements   `needs` in `@describe`
"""
