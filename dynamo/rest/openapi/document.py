"""Builds the OpenAPI document from Klein apps."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Protocol

import attrs
from klein import Klein
from msgspec import structs
from werkzeug.routing import Rule

from dynamo import __version__
from dynamo.api.errors import ProblemDocument
from dynamo.api.fields import BucketName, FileName
from dynamo.errors import DynamoError, NoSuchBucket
from dynamo.http.errors import JSON, PROBLEM_JSON, FailureJson, is_under_v1
from dynamo.http.manage_header import MANAGE_PARAMETER, needs_manage_header
from dynamo.http.route_description import (
    Body,
    ParameterTypes,
    ResponseSpec,
    RouteDescription,
    Tag,
    description_of,
    documented,
)
from dynamo.rest.object_response import OCTET_STREAM
from dynamo.rest.openapi.schemas import SchemaRegistry, format_docstring

INTRODUCTION = """A leaderless object store. Every node serves the whole API.

Files can be stored with HTML forms, or under `/v1`, which also supports siblings, quorums,
conditions and listings. The S3 API uses a separate port, and is not described here.

Every GET route also accepts HEAD. Responses may gain fields in later releases.
`docs/reference/api.md` in the source explains contexts, quorums and conditions, with examples.
"""

TAGS: dict[Tag, str] = {
    "Forms": "Bucket and file operations as HTML forms, such as `curl -F` sends. A form without "
    "a file may also be URL-encoded.",
    "Buckets": "Buckets, their properties and their settings.",
    "Files": "Store, read, list and delete files.",
    "Versions": "Old versions and deleted files, in buckets with versioning.",
    "Changes": "A bucket's change feed, and the status of its webhooks and mirrors.",
    "Mirrors": "Replication of a bucket to another store.",
    "Backups": "Routes used by `dynamo backup`. Their bodies are internal to that command.",
    "Keys": "Access keys, permissions and presigned URLs.",
    "Cluster": "Membership, the ring, capacity and problems.",
    "Node": "Health, metrics and background tasks of this node.",
}

FILE_WRITES = (
    "create_file",
    "update_file",
    "put_object",
    "put_stream",
    "create_upload",
    "put_part",
    "copy_file",
    "move_file",
)
BUCKET_DELETES = ("remove_bucket", "delete_bucket")
ExtraErrors = Mapping[type[DynamoError], Sequence[str]]
"""Errors that features add to core routes, mapped to the names of the affected handlers."""

_COMMON_ERRORS = {
    400: "The request is not valid. `detail` says why.",
    403: "The credential is missing or invalid, or lacks the required permission.",
    414: "The path and the query are too long.",
    421: "The node does not serve this host name or port.",
    431: "The headers are too long.",
    500: "The node had an unexpected error. Its log has the details.",
    503: "Too few nodes responded, or this node is busy or not ready. Retry, or use another node.",
    507: "There is not enough free disk space.",
}
_WRITE_ERRORS = {
    408: "The body did not arrive in time.",
    413: "The body or the metadata are too large.",
    415: "The body's media type or encoding is not supported.",
    501: "A header requests a feature that this route does not support.",
}
_BROWSER_ERRORS = {401: "The access key is missing or invalid. Browsers prompt for one."}
_SHARED_ERRORS = _COMMON_ERRORS | _WRITE_ERRORS | _BROWSER_ERRORS
"""Errors that many routes have, by status."""

_ERROR_HEADERS: dict[int, ParameterTypes] = {
    401: {"WWW-Authenticate": documented(str, "Asks for Basic credentials.")},
    416: {"Content-Range": documented(str, "`bytes */SIZE`")},
    503: {
        "Retry-After": documented(int, "Seconds to wait before retrying."),
        "X-Dynamo-Outcome": documented(
            str, "`rejected` if nothing was changed, otherwise `unknown`."
        ),
    },
}
_PATH_TYPES = {"bucket": BucketName, "key": FileName}
_VARIABLE = re.compile(r"<(?:\w+:)?(\w+)>")


class SecurityDescriber(Protocol):
    """Describes authentication for OpenAPI. Implemented in `dynamo.features.access.openapi`."""

    def schemes(self) -> dict[str, dict[str, Any]]:
        """Return the security schemes of OpenAPI, by name."""

    def requirements(self, needs: str, operation: str) -> list[dict[str, list[str]]]:
        """Return a route's alternative security requirements. An empty one means anonymous."""


def build_document(
    apps: Iterable[Klein], security: SecurityDescriber | None, extra_errors: ExtraErrors
) -> dict[str, Any]:
    builder = _OperationBuilder(security)
    paths = dict[str, dict[str, Any]]()
    for app in apps:
        for rule in _rules_in_definition_order(app):
            errors = [error for error, names in extra_errors.items() if rule.endpoint in names]
            operations = builder.build_operations(rule, app.endpoints[rule.endpoint], errors)
            paths.setdefault(_VARIABLE.sub(r"{\1}", rule.rule), {}).update(operations)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "dynamo",
            "version": __version__,
            "description": format_docstring(INTRODUCTION),
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "tags": [{"name": name, "description": description} for name, description in TAGS.items()],
        "paths": paths,
        "components": {
            "schemas": builder.schemas.finish(),
            "responses": dict(sorted(builder.shared_responses.items())),
            "securitySchemes": security.schemes() if security else {},
        },
    }


def _rules_in_definition_order(app: Klein) -> list[Rule]:
    """Return an app's URL rules in definition order, which Werkzeug does not preserve."""
    endpoints = list(app.endpoints)
    return sorted(app.url_map.iter_rules(), key=lambda rule: endpoints.index(rule.endpoint))


class _OperationBuilder:
    """Builds OpenAPI operations, and collects their shared components."""

    def __init__(self, security: SecurityDescriber | None) -> None:
        self._security = security
        self.schemas = SchemaRegistry()
        self.shared_responses: dict[str, dict[str, Any]] = {}

    def build_operations(
        self, rule: Rule, handler: Callable[..., Any], extra_errors: Sequence[type[DynamoError]]
    ) -> Iterator[tuple[str, Any]]:
        """Yield (method, operation) for a URL rule. IDs after the first get a method suffix."""
        route = description_of(handler)
        route = attrs.evolve(route, errors=(*route.errors, *extra_errors))
        summary, _, description = format_docstring(handler.__doc__).partition("\n\n")
        methods = sorted(set(rule.methods or ()) - (set() if route.has_head else {"HEAD"}))
        for method in methods:
            name = rule.endpoint if method == methods[0] else f"{rule.endpoint}_by_{method.lower()}"
            operation = {
                "operationId": name,
                "tags": [route.tag],
                "summary": "Like GET, but returns only the headers."
                if method == "HEAD"
                else summary,
                "description": "" if method == "HEAD" else description,
                "parameters": list(self._describe_parameters(rule, method, route)),
                "requestBody": route.body and self._describe_request_body(route.body),
                "responses": self._describe_responses(rule.rule, method, route),
            }
            security = self._security.requirements(route.needs, name) if self._security else []
            yield method.lower(), {**_omit_empty(operation), "security": security}

    def _describe_parameters(
        self, rule: Rule, method: str, route: RouteDescription
    ) -> Iterator[dict[str, Any]]:
        path_types = {**_PATH_TYPES, **route.path}
        variables = {name: path_types.get(name, str) for name in _VARIABLE.findall(rule.rule)}
        required_headers = (
            MANAGE_PARAMETER if needs_manage_header(method.encode(), rule.rule, route) else {}
        )
        required_names = {*getattr(route.query, "__required_keys__", ()), *required_headers}
        headers = {**route.headers, **required_headers}
        query = self.schemas.describe_parameters(route.query) if route.query else {}
        locations = {"path": variables, "query": query, "header": headers}
        for location, parameters in locations.items():
            for name, annotation in parameters.items():
                yield {
                    "name": name,
                    "in": location,
                    "required": location == "path" or name in required_names,
                    **self._describe_value(annotation),
                }

    def _describe_value(self, annotation: Any) -> dict[str, Any]:
        """Return the schema and the description of a parameter or a header."""
        descriptions = [meta.description for meta in getattr(annotation, "__metadata__", ())]
        fields = _omit_empty({"description": next(filter(None, reversed(descriptions)), "")})
        return {**fields, "schema": self.schemas.register(annotation)}

    def _describe_request_body(self, body: Body) -> dict[str, Any]:
        if isinstance(body, Mapping):
            self.schemas.mark_forms(body.values())
            # A file may be empty.
            return {"required": OCTET_STREAM not in body, "content": self._describe_content(body)}
        # The body is optional if every field has a default.
        is_required = any(field.required for field in structs.fields(body))
        content = {JSON.decode(): {"schema": self.schemas.register_request(body)}}
        return {"required": is_required, "content": content}

    def _describe_content(self, body: Body) -> dict[str, Any]:
        body_types = body if isinstance(body, Mapping) else {JSON.decode(): body}
        return {
            media_type: {"schema": self.schemas.register(body_type)}
            for media_type, body_type in body_types.items()
        }

    def _describe_responses(
        self, path: str, method: str, route: RouteDescription
    ) -> dict[str, Any]:
        is_problem = is_under_v1(path.encode())
        body = {PROBLEM_JSON.decode(): ProblemDocument} if is_problem else FailureJson
        common_errors = _COMMON_ERRORS | (_BROWSER_ERRORS if route.is_for_browsers else {})
        common_errors |= {} if method in ("GET", "HEAD") else _WRITE_ERRORS
        errors = (NoSuchBucket, *route.errors) if "<bucket>" in path else route.errors
        error_specs = {
            status: ResponseSpec(body, description, _ERROR_HEADERS.get(status, {}))
            for status, description in _describe_errors(errors, common_errors).items()
        }
        if method == "HEAD":
            error_specs = {
                status: ResponseSpec(None, description)
                for status, description in common_errors.items()
            } | error_specs
        for status, headers in route.error_headers.items():
            error_specs[status] = attrs.evolve(error_specs[status], headers=headers)
        responses = {
            status: self._describe_response(status, response, has_body=method != "HEAD")
            for status, response in {**error_specs, **route.responses}.items()
        }
        for status in common_errors.keys() - responses.keys():
            responses[status] = self._link_shared_error(
                status, body, "Problem" if is_problem else "Failure"
            )
        return {str(status): responses[status] for status in sorted(responses)}

    def _link_shared_error(self, status: int, body: Body, prefix: str) -> dict[str, str]:
        name = f"{prefix}{status}"
        if name not in self.shared_responses:
            error = ResponseSpec(body, _SHARED_ERRORS[status], _ERROR_HEADERS.get(status, {}))
            self.shared_responses[name] = self._describe_response(status, error)
        return {"$ref": f"#/components/responses/{name}"}

    def _describe_response(
        self, status: int, response: ResponseSpec, has_body: bool = True
    ) -> dict[str, Any]:
        body = response.body
        description = response.description or (
            format_docstring(body.__doc__) if isinstance(body, type) else ""
        )
        return _omit_empty(
            {
                "description": description or HTTPStatus(status).phrase,
                "headers": {
                    name: self._describe_value(annotation)
                    for name, annotation in response.headers.items()
                },
                "content": has_body and body and self._describe_content(body),
            }
        )


def _describe_errors(
    errors: Iterable[type[DynamoError] | DynamoError], common_errors: Mapping[int, str]
) -> dict[int, str]:
    """Return a description for each HTTP status, listing its error codes."""
    summaries: dict[int, list[str]] = {}
    for error in errors:
        summary = _summarize_error(error) if isinstance(error, type) else f"`{error.code}`: {error}"
        summaries.setdefault(error.http_status or 500, []).append(summary)
    return {
        status: "\n\n".join(filter(None, [common_errors.get(status), *summaries[status]]))
        for status in summaries
    }


def _summarize_error(error: type[DynamoError]) -> str:
    """Return an error's code and the first sentence of its docstring."""
    meaning = re.split(r"\.(?:\s|$)", format_docstring(error.__doc__))[0]
    return f"`{error.code}`: {meaning}." if meaning else f"`{error.code}`"


def _omit_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}
