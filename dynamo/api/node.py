"""A node's entry points and background tasks."""

import msgspec
from msgspec import UNSET, UnsetType

from .model import TaskStatus, ThrottleStatus
from .route import route

LINKS = (
    "/openapi.json",
    "/v1/problems",
    "/v1/cluster",
    "/v1/ring",
    "/v1/buckets",
    "/v1/background",
    "/v1/repair",
    "/readyz",
    "/metrics",
)


class GreetingJson(msgspec.Struct, kw_only=True):
    """The API's entry points. Names and ids are omitted for unauthenticated clients."""

    service: str = "dynamo"
    node: str | UnsetType = UNSET
    cluster: str | UnsetType = UNSET
    cluster_id: str | UnsetType = UNSET
    """As in `/v1/cluster`."""

    openapi: str = "/openapi.json"
    """The path of the OpenAPI document."""

    reference: str = "/#/api"
    """The path of the API reference in the console."""

    links: tuple[str, ...] = LINKS


class TaskJson(TaskStatus, frozen=True):
    """A background task of a node."""

    processes: dict[str, TaskStatus] | UnsetType = UNSET
    """The status in each process, if the node has several."""


class BackgroundJson(msgspec.Struct):
    """The background tasks and their time budget."""

    tasks: list[TaskJson]
    admission: ThrottleStatus


@route("GET", "/")
def get_front_page() -> GreetingJson:
    """Get the API's entry points. A browser gets the console."""


@route("GET", "/v1")
def get_links() -> GreetingJson:
    """Get the API's entry points. A browser is redirected to the API reference."""


@route("GET", "/v1/background")
def list_tasks() -> BackgroundJson:
    """List the background tasks of this node."""


@route("POST", "/v1/background/<task>/pause")
def pause_task(task: str) -> TaskJson:
    """Pause a task until it is resumed or the node restarts."""


@route("POST", "/v1/background/<task>/hurry")
def hurry_task(task: str) -> TaskJson:
    """Run a task without throttling until its work is done."""


@route("POST", "/v1/background/<task>/resume")
def resume_task(task: str) -> TaskJson:
    """Return a paused or unthrottled task to normal scheduling."""
