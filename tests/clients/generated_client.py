"""Calls simulated nodes through `dynamo_api`, the package that openapi-python-client made."""

import json
from importlib import import_module
from io import BytesIO
from typing import Any, NamedTuple, get_args, get_type_hints

import httpx

from tests.support.s3 import ADMIN, API_PORT, request_of
from tests.support.scripted_operations import STREAMS
from tests.support.sites import Site


class Operation(NamedTuple):
    method: str
    path: str
    description: dict[str, Any]


class GeneratedClient:
    """Requires each call to succeed, and records which operations were called."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._key = "{id}.{secret}".format(**site.make_key("generated"))
        self.called: set[str] = set()
        self.operations = {
            description["operationId"]: Operation(method.upper(), path, description)
            for path, methods in site.call("GET", "/openapi.json")["paths"].items()
            for method, description in methods.items()
        }

    def call(self, name: str, *arguments: str, **options: Any) -> Any:
        """Return the parsed response. `body` is bytes, or the fields of the operation's model."""
        security = self.operations[name].description["security"]
        token = self._key if any("accessKey" in schemes for schemes in security) else ADMIN
        return self._request(token, name, *arguments, **options).parsed

    def send(self, method: str, path: str, body: bytes, **variables: str) -> bytes:
        """Implement `scripted_operations.Send`."""
        (name,) = (name for name, route in self.operations.items() if route[:2] == (method, path))
        variables = {"key_id": "imported", "issuer": "idp", **variables}
        arguments = [value for variable, value in variables.items() if f"{{{variable}}}" in path]
        options = {"body": body} if body else {}
        return self._request(ADMIN, name, *arguments, **options).content

    def _request(self, token: str, name: str, *arguments: str, **options: Any) -> Any:
        (tag,) = self.operations[name].description["tags"]
        function = import_module(f"dynamo_api.api.{tag.lower()}.{name}").sync_detailed
        if "body" in options:
            options["body"] = _build_body(get_type_hints(function)["body"], options["body"])
        client = import_module("dynamo_api").AuthenticatedClient(
            "http://localhost",
            token,
            raise_on_unexpected_status=True,
            httpx_args={"transport": httpx.MockTransport(self._exchange)},
        )
        response = function(*arguments, client=client, **options)
        assert response.status_code < 400, (name, response.content)
        if hasattr(response.parsed, "to_dict"):
            assert response.parsed.to_dict().keys() == json.loads(response.content).keys()
        self.called.add(name)
        return response

    def _exchange(self, request: httpx.Request) -> httpx.Response:
        headers = {
            name: value
            for name, value in request.headers.items()
            if name not in ("host", "content-length")
        }
        data = request_of(request.method, request.url.raw_path.decode(), request.content, headers)
        if request.url.path in STREAMS:
            response = self._site.read_stream(data)
        else:
            response = self._site.send(data, port=API_PORT)
        return httpx.Response(response.status, headers=response.headers, content=response.body)


def _build_body(annotation: Any, content: Any) -> Any:
    model, *_ = get_args(annotation) or [annotation]
    if model.__name__ == "File":
        return model(BytesIO(content))
    body = model.from_dict(json.loads(content) if isinstance(content, bytes) else content)
    if hasattr(body, "file"):
        body.file.file_name = "file"
    return body
