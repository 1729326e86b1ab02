"""The OpenAPI 3.1 description of the API port, which each node serves at `/openapi.json`.

Nobody writes it. It is derived from what serves the requests:

    paths and methods       the URL maps of the Klein apps
    names and texts         the name and the docstring of each handler
    parameters and bodies   `@describe` at the handler, with the types that it decodes and encodes
    statuses of errors      the classes of the errors
    credentials             `needs` of `@describe`
"""
